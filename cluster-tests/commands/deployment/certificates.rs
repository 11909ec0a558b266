//! Tests `kes cert renew` and `kes init --from` with running nodes.

use std::time::{Duration, SystemTime};

use rcgen::{BasicConstraints, CertificateParams, DnType, DnValue, IsCa, KeyPair};

use crate::commands::new_cluster::{DIRECTORY, NewCluster};
use crate::harness::http::ClientSettings;
use crate::harness::server::Server;

const RENEW: &str = r#"kes cert renew --directory "$1""#;
const GRANT: &str = "kes cluster status --wait; kes key create k; kes access grant app --keys k";
const USE_KEY: &str = ". app-access/env; kes key dek k";

/// Gives the node a self-signed certificate.
const SELF_SIGN: &str = r#"kes identity new --force --key "$1/node1/server.key" --cert "$1/node1/server.crt" --dns kms.test --ip 127.0.0.1"#;

fn read(cluster: &NewCluster, file: &str) -> String {
    cluster.run.read(&format!("{DIRECTORY}/{file}"))
}

/// Waits until the node presents the certificate in its directory.
fn until_in_use(cluster: &NewCluster) {
    let only_own =
        r#"sed '/END/q' "$1/node1/server.crt" >own.crt; KES_CA_FILE=own.crt kes key dek k"#;
    cluster.until_printed(only_own, "plaintext");
}

/// Returns the file of an authority that expires tomorrow.
fn ageing_authority(cluster: &NewCluster) -> String {
    let identity = cluster
        .succeeds("kes identity new --key a.key --cert a.crt >printed; kes identity of a.crt");
    let (key, mut params) = (cluster.run.read("a.key"), CertificateParams::default());
    params.distinguished_name.push(
        DnType::CommonName,
        DnValue::PrintableString(
            format!("Keswick authority {identity:.16}")
                .try_into()
                .expect("a name"),
        ),
    );
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = (SystemTime::now() + Duration::from_secs(86_400)).into();
    let certificate = params.self_signed(&KeyPair::from_pem(&key).expect("a key"));
    key + &certificate.expect("signed").pem()
}

/// Returns the files of a cluster whose clients trust the certificate of its node.
fn without_authority() -> NewCluster {
    let cluster = NewCluster::init(1);
    cluster.succeeds(&format!(
        r#"{SELF_SIGN}; cd "$1"; cp node1/server.crt servers.crt; rm authority.key"#
    ));
    cluster
}

#[test]
fn a_renewal_changes_nothing_for_clients_and_keeps_the_former_pair() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(GRANT);
    let (trusted, key) = (
        read(&cluster, "servers.crt"),
        read(&cluster, "node1/server.key"),
    );

    let printed = cluster.succeeds(&format!("{RENEW} 2>&1; {RENEW} node1"));
    assert!(
        printed.contains("localhost, 127.0.0.1") && !printed.contains("kes:v1:"),
        "{printed}"
    );

    until_in_use(&cluster);
    cluster.succeeds(USE_KEY);
    cluster.succeeds(r#"KES_CA_FILE=$1/former-certificates/node1.1.crt kes status"#);

    assert_eq!(
        (
            read(&cluster, "servers.crt"),
            read(&cluster, "former-certificates/node1.1.key")
        ),
        (trusted, key)
    );

    let holders = cluster.succeeds(r#"grep -rlF -- "$(sed -n 2p "$1/authority.key")" ."#);
    assert_eq!(holders.lines().count(), 1, "{holders}");
}

#[test]
fn servers_switch_to_a_new_authority_only_on_request_and_a_forgotten_client_is_reported() {
    for (cluster, flag) in [
        (without_authority(), ""),
        (NewCluster::init(1), "--new-authority"),
    ] {
        let _server = cluster.start(1);
        cluster.succeeds(&format!(
            "{GRANT}; kes access grant forgotten --keys k --force"
        ));
        let (certificate, trusted) = (
            read(&cluster, "node1/server.crt"),
            read(&cluster, "servers.crt"),
        );

        cluster.succeeds(&format!(
            "{RENEW} {flag}; {RENEW} {flag}; kes access grant app; {USE_KEY}"
        ));
        assert_eq!(read(&cluster, "node1/server.crt"), certificate);
        assert_eq!(read(&cluster, "servers.crt").matches("BEGIN").count(), 2);
        cluster.fails(&format!("{RENEW} --drop-old"), "'--switch' first");

        cluster.succeeds(&format!("{RENEW} --switch"));
        until_in_use(&cluster);
        cluster.succeeds(USE_KEY);

        for _ in 0..3 {
            cluster.fails(". forgotten-access/env; kes key dek k", "unknown authority");
        }
        cluster.until_printed(
            "kes diagnose >report || cat report",
            "rejects the server's certificate",
        );

        cluster.succeeds(&format!(
            "{RENEW} --drop-old; kes access grant app; {USE_KEY}"
        ));
        assert!(
            !cluster
                .run
                .read("app-access/servers.crt")
                .contains(&trusted)
        );
    }
}

#[test]
fn a_renewal_refuses_certificates_that_are_not_from_the_directory() {
    let (cluster, _server) = NewCluster::running();
    cluster.fails(&format!("{RENEW} node2"), "has no node");
    // The node of this directory would run on the same port.
    cluster.succeeds(&format!(
        "kes init --hosts 127.0.0.1 --port {}",
        cluster.port_of(1)
    ));
    cluster.fails("kes cert renew", "presents another certificate");
    cluster.fails(
        &format!(r#"mv "$1/authority.key" .; {RENEW}"#),
        "is missing",
    );
    cluster.fails(&format!("{SELF_SIGN}; {RENEW}"), "does not verify");
    cluster.succeeds("[ ! -e kes-cluster/former-certificates ]");
}

#[test]
fn a_replacement_without_the_new_key_does_not_pretend_to_succeed() {
    let cluster = NewCluster::init(1);
    let renew = r#"kes cert renew --directory "$1""#;
    cluster.succeeds(&format!(
        r#"{renew} --new-authority; rm "$1/next-authority.key""#
    ));

    for flag in ["--switch", "--drop-old"] {
        cluster.fails(&format!("{renew} {flag}"), "is missing");
    }
    cluster.succeeds(&format!(
        "{renew} --new-authority; {renew} --switch; {renew} --drop-old"
    ));
}

#[test]
fn a_renewal_for_another_machine_says_how_to_install_it_and_when_it_is_cut_short() {
    let cluster = NewCluster::init(1);
    cluster.succeeds(&format!(
        "kes init --hosts 127.0.0.1 --port {}",
        cluster.port_of(1)
    ));
    cluster
        .run
        .write("kes-cluster/next-authority.key", ageing_authority(&cluster));
    let printed = cluster.succeeds("kes cert renew --new-authority; kes cert renew --switch 2>&1");
    for text in [
        "cut short",
        "ansible-playbook -i kes-cluster/inventory.yml",
        "unknown which certificate",
    ] {
        assert!(printed.contains(text), "{printed}");
    }
    assert!(!printed.contains("sudo install"), "{printed}");
    cluster.succeeds("rm kes-cluster/inventory.yml; kes cert renew | grep 'node1/server.key /etc/kes/server.key'");
    cluster.fails("kes cert renew --drop-old", "was not reached");
}

#[test]
fn a_restore_from_the_kept_directory_keeps_all_credentials_and_settings() {
    for cluster in [without_authority(), NewCluster::init(1)] {
        cluster.succeeds(r#"printf 'keys:\n- name: first\naws_kms:\n  enabled: true\nlog: {error: warn}\n' >>"$1/node1/config.yml""#);
        let mut server = cluster.start(1);
        cluster.succeeds(&format!(
            r#"{GRANT}; kes cluster save-id "$1"; kes cluster snapshot save saved"#
        ));
        server.kill();

        let printed =
            cluster.succeeds(r#"cp -r "$1" kept; rm -r "$1/node1"; kes init --from kept new 2>&1"#);
        assert!(!printed.contains("WARNING"), "{printed}");
        let args = ["server", "--config", "new/node1/config.yml"].map(str::to_owned);
        let _server = Server::try_start(&cluster.run, cluster.port_of(1), &args).expect("a server");

        let enable = printed
            .lines()
            .find(|line| line.contains("sed -i"))
            .expect("a command");
        cluster.succeeds(&format!("kes cluster status --wait; kes cluster snapshot restore saved; kes cluster save-id new; {enable}; {USE_KEY}"));
        assert!(
            cluster
                .run
                .read("new/node1/config.yml")
                .contains("\nkeys:\n- name: first\naws_kms:\n  enabled: true\nlog:")
        );
    }
}

#[test]
fn a_restore_starts_without_the_site_and_warns_if_it_brings_no_keys() {
    let cluster = NewCluster::init(1);
    let mut server = cluster.start(1);
    cluster.succeeds(
        r#"kes cluster status --wait; kes cluster save-id "$1"; kes cluster snapshot save saved"#,
    );
    server.kill();
    let printed = cluster.succeeds(r#"sed -i 's/^cluster:/&\n  site: east/' "$1/node1/config.yml"; kes init --from "$1" new 2>&1"#);
    assert!(printed.contains("all nodes will be voters"), "{printed}");
    let args = ["server", "--config", "new/node1/config.yml"].map(str::to_owned);
    let _server = Server::try_start(&cluster.run, cluster.port_of(1), &args).expect("a server");
    let printed =
        cluster.succeeds("kes cluster status --wait; kes cluster snapshot restore saved 2>&1");
    assert!(printed.contains("no keys were restored"), "{printed}");
}

#[test]
fn a_switch_that_was_undone_is_repeated_only_on_request() {
    let cluster = NewCluster::init(3);
    let former = read(&cluster, "node1/server.crt");
    cluster.succeeds(&format!(
        "{RENEW} --new-authority; {RENEW} --switch node1; {RENEW} --switch"
    ));
    cluster.succeeds(r#"cd "$1"; for kind in key crt; do cp former-certificates/node1.*.$kind node1/server.$kind; done"#);
    cluster.fails(RENEW, "use '--switch'");
    cluster.succeeds(r#"kes init --from "$1" new"#);
    assert_eq!(cluster.run.read("new/node1/server.crt"), former);
}

#[test]
fn a_restore_leaves_out_removed_members_and_warns_of_doubtful_files() {
    let cluster = NewCluster::init(3);
    let printed = cluster.succeeds(r#"rm -r "$1/node3"; touch "$1/node1/snapshots/s"; echo >>"$1/node1/root.key"; kes init --from "$1" new 2>&1"#);
    assert!(
        printed.contains("has snapshots") && printed.contains("root.key differ"),
        "{printed}"
    );
    cluster.succeeds("! grep '^ *node3:' new/node1/config.yml");
    let port = cluster.port_of(1);
    let printed = cluster.succeeds(&format!("kes init --hosts 127.0.0.2,127.0.0.3,127.0.0.4 --port {port} kept >out; kes init --from kept --hosts 127.0.0.3 --port {port} >out; kes cert renew"));
    assert!(printed.contains("127.0.0.2, 127.0.0.4"), "{printed}");
}

#[test]
fn an_added_node_gets_the_token_secrets() {
    let cluster = NewCluster::init(1);
    cluster.succeeds(r#"kes init plain; cd plain; kes cluster root-key new --out node1/token.key
        printf 'transit:\n  enabled: true\n  token_secrets: ["%s/node1/token.key"]\n' "$PWD" >>node1/config.yml
        kes cluster add --directory . --files-only node2; cmp node1/token.key node2/token.key"#);
}

#[test]
fn an_added_name_stays_in_later_certificates() {
    let printed =
        NewCluster::init(1).succeeds(&format!("{RENEW} --add-name kms.test >first; {RENEW}"));
    assert!(
        printed.contains("kms.test") && printed.contains("127.0.0.1"),
        "{printed}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_offers_a_post_quantum_key_exchange_gets_it() {
    let (cluster, _server) = NewCluster::running();
    let client = ClientSettings::named(cluster.port_of(1), "app");

    let connection = client.connect().await.expect("a connection");

    let group = connection
        .stream
        .get_ref()
        .1
        .negotiated_key_exchange_group();
    assert_eq!(
        group.expect("a group").name(),
        rustls::NamedGroup::X25519MLKEM768
    );
}
