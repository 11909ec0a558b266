//! Tests that commands and servers name mistakes that would lock the operator or the clients out.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use crate::harness::clients::certs::{api_key, identity};
use crate::harness::clients::keys::rotate;
use crate::harness::cluster::root_keys::PLAIN_ROOT_KEY;
use crate::harness::cluster::setups::cluster_with_all_apis;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::server::startup::check_config;
use crate::harness::server::{Server, TestDirectory, free_port, output_within, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

const CYCLE: &str = "this service cannot start without root key";

/// Returns the settings of an unseal service that reaches `node` through its KES, Vault transit and AWS KMS API. They use
/// another host name than the cluster does.
pub(super) fn services_of(node: &Node) -> [String; 3] {
    let (endpoint, ca) = (
        format!("https://localhost:{}", node.port),
        node.run.path("server.crt"),
    );
    let (ca, admin, key) = (ca.display(), identity("admin"), api_key("admin"));

    let credentials = node.kes(&["identity", "aws", "-k", &admin]).stdout;
    let credentials = String::from_utf8(credentials).expect("text");
    let variable = |name: &str| {
        credentials
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .expect("a variable")
            .trim_start_matches('=')
            .to_owned()
    };
    let (id, secret) = (
        variable("AWS_ACCESS_KEY_ID"),
        variable("AWS_SECRET_ACCESS_KEY"),
    );

    [
        format!(
            "kes: {{ endpoint: '{endpoint}', key: predefined-key, credentials: {{ key: '{key}' }}, tls: {{ ca: {ca} }} }}"
        ),
        format!(
            "vault: {{ endpoint: '{endpoint}', approle: {{ id: '{admin}', secret: '{key}' }}, transit: {{ key: predefined-key \
             }}, tls: {{ ca: {ca} }} }}"
        ),
        format!(
            "aws: {{ endpoint: '{endpoint}', region: us-east-1, key: alias/predefined-key, credentials: {{ accesskey: '{id}', \
             secretkey: '{secret}' }} }}"
        ),
    ]
}

/// Makes `service` the unseal service of the running `node`. Returns the standard error of `kes cluster root-key wrap`.
pub(super) fn unseal_with(node: &mut Node, service: &str) -> String {
    node.replace_in_config(
        PLAIN_ROOT_KEY,
        &format!("{PLAIN_ROOT_KEY}    unseal: {{ other: {{ {service} }} }}\n"),
    );
    let wrapped = node.try_root_key("wrap", "other");
    assert!(wrapped.status.success(), "{wrapped:?}");
    node.run.write("root.key", wrapped.stdout);
    String::from_utf8(wrapped.stderr).expect("text")
}

fn check_warns_of_cycle(node: &Node) -> bool {
    let (code, out, err) = check_config(&node.run, "server.yml");
    assert_eq!(code, Some(0), "{out}{err}");
    format!("{out}{err}").contains(CYCLE)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_would_unseal_itself_is_warned_through_every_api() {
    for api in 0..3 {
        let mut cluster = cluster_with_all_apis().await;
        let node = &mut cluster.nodes[0];
        node.run.set_variable("SSL_CERT_FILE", "server.crt");
        let service = services_of(node)[api].clone();
        let warning = unseal_with(node, &service);
        assert!(warning.contains(CYCLE), "{service}: {warning}");
        assert!(check_warns_of_cycle(node), "{service}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_clusters_that_would_unseal_each_other_are_warned() {
    let (mut first, mut second) = (cluster_with_all_apis().await, cluster_with_all_apis().await);
    let (first, second) = (&mut first.nodes[0], &mut second.nodes[0]);
    assert!(!unseal_with(first, &services_of(second)[0]).contains("WARNING"));
    first.reload();
    assert!(!check_warns_of_cycle(first));
    unseal_with(second, &services_of(first)[0]);
    // The first cluster finds out what it depends on shortly after its reload.
    wait_for("a warning", WAIT_TIMEOUT, || {
        check_warns_of_cycle(second).then_some(())
    });
    second.reload();
    second.server().until_logged(&[CYCLE]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_keeps_the_way_back_to_the_removed_key_of_the_aws_clients() {
    let mut cluster = cluster_with_all_apis().await;
    let node = &mut cluster.nodes[0];
    // A rotation succeeds when the cluster has the feature level that also keeps removed keys.
    rotate(&node.dial(), "predefined-key").await;
    let secrets = |node: &Node| {
        node.kes(&["identity", "aws", "-k", &identity("admin")])
            .stdout
    };
    let before = secrets(node);
    node.kes_ok("key edit --deletion-allowed true aws-kms-clients");
    node.kes_ok("key rm aws-kms-clients");
    node.stop();
    node.start();
    node.server()
        .until_logged(&["'kes key restore aws-kms-clients'"]);
    node.kes_ok("key restore aws-kms-clients");
    assert_eq!(secrets(node), before);
}

/// Returns the command `kes server` with `more` arguments, subject to file permissions even if the test runs as root.
fn unprivileged_server(run: &TestDirectory, more: &[&str]) -> Command {
    let args = [&["server", "--config", "server.yml"], more].concat();
    if !rustix::process::geteuid().is_root() {
        return run.command(&args);
    }
    let setpriv = [
        "--bounding-set=-all",
        "--inh-caps=-all",
        env!("CARGO_BIN_EXE_kes"),
    ];
    run.program("setpriv", &[&setpriv[..], &args].concat())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_that_fails_on_files_of_another_user_names_the_remedy() {
    let mut cluster = Cluster::prepare(1);
    cluster.append_config_section("audit: { file: { path: audit.jsonl } }\n");
    cluster.start_all();
    cluster.until_all_ready().await;
    let node = &mut cluster.nodes[0];
    node.stop();

    for (file, remedy) in [
        ("data/db/db", "chown -R"),
        ("audit.jsonl.head", "audit.jsonl'*"),
    ] {
        let set_mode = |mode| {
            std::fs::set_permissions(node.run.path(file), Permissions::from_mode(mode))
                .expect(file);
        };
        set_mode(0o000);
        for more in [&[][..], &["--check"]] {
            let output = output_within(&mut unprivileged_server(&node.run, more), WAIT_TIMEOUT);
            let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
            assert!(
                text.contains(file) && text.contains(remedy),
                "{more:?}: {text}"
            );
        }
        set_mode(0o600);
    }
}

#[test]
fn unreadable_key_files_are_named_by_the_check_and_at_the_start() {
    let (run, port) = (TestDirectory::new(), free_port());
    let config = format!(
        "address: 127.0.0.1:{port}\nadmin: {{ identity: disabled }}\ntls: {{ key: server.key, cert: server.crt }}\n\
         keystore: {{ fs: {{ path: own-keys }} }}\n"
    );
    run.write("server.yml", config);
    std::fs::create_dir(run.path("own-keys")).expect("a directory");
    run.write("own-keys/of-root", "");
    std::fs::set_permissions(run.path("own-keys/of-root"), Permissions::from_mode(0o000))
        .expect("a mode");
    let server = |more| unprivileged_server(&run, more);
    let checked = output_within(&mut server(&["--check"]), WAIT_TIMEOUT);
    let text = String::from_utf8([checked.stdout, checked.stderr].concat()).expect("text");
    assert!(
        text.contains("own-keys/of-root") && text.contains("chown -R"),
        "{text}"
    );
    let started = Server::try_command(&run, port, server(&[])).expect("a server");
    started.until_logged(&["own-keys/of-root"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denial_by_one_of_several_servers_names_that_server() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let mut command = node.run.command(&["key", "create", "-k", "denied"]);
    command.env("KES_API_KEY", api_key("empty"));
    command.env(
        "KES_SERVER",
        format!("127.0.0.1:{0},localhost:{0}", node.port),
    );
    let denied = String::from_utf8(output_within(&mut command, WAIT_TIMEOUT).stderr).expect("text");
    assert!(
        denied.contains("insufficient permissions (at https://"),
        "{denied}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disabled_version_of_the_wrapping_key_is_named_as_a_cause() {
    let (central, mut cluster) = (cluster_with_all_apis().await, Cluster::prepare(1));
    let (central, node) = (&central.nodes[0], &mut cluster.nodes[0]);
    unseal_with(node, &services_of(central)[0]);
    rotate(&central.dial(), "predefined-key").await;
    let disabled = central.kes(&["key", "version", "disable", "-k", "predefined-key", "1"]);
    assert!(disabled.status.success(), "{disabled:?}");
    let (code, _, error) = check_config(&node.run, "server.yml");
    assert_eq!(code, Some(1), "{error}");
    assert!(
        error.contains("is disabled") && error.contains("kes key info predefined-key"),
        "{error}"
    );
}

#[test]
fn one_file_for_the_private_key_and_the_certificate_gets_both() {
    let run = TestDirectory::new();
    let config = recorded_config("http.yml")
        .replace("server.key", "both.pem")
        .replace("server.crt", "both.pem");
    run.write("server.yml", run.fill_placeholders(&config, free_port()));
    for cert in ["both.pem", "./both.pem"] {
        let args = [
            "identity",
            "new",
            "--force",
            "--ip",
            "127.0.0.1",
            "--key",
            "both.pem",
            "--cert",
            cert,
        ];
        let output = output_within(&mut run.command(&args), WAIT_TIMEOUT);
        assert!(output.status.success(), "{output:?}");
        let (code, _, error) = check_config(&run, "server.yml");
        assert_eq!(code, Some(0), "{cert}: {error}");
    }
}
