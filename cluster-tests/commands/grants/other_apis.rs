//! Tests `kes access grant --api`. `rigs/clients/grant.sh` runs the real clients with its files.

use rustix::process::Signal;

use crate::commands::new_cluster::NewCluster;
use crate::harness::wait::WAIT_TIMEOUT;

const GRANT: &str = "kes access grant app --keys 'app*' --api aws";

const CONFIG: &str = r#""$1/node1/config.yml""#;

#[track_caller]
fn prints(cluster: &NewCluster, script: &str, text: &str) {
    let printed = cluster.succeeds(&format!("{{ {script}; }} 2>&1"));
    assert!(printed.contains(text), "{script}: {printed}");
}

#[test]
fn only_the_flag_turns_an_api_on_and_a_repeated_grant_keeps_its_variables() {
    let (cluster, server) = NewCluster::running();
    cluster.succeeds(&format!("cp {CONFIG} before.yml"));
    let printed = cluster.succeeds("kes access grant app --keys 'app*' --api vault");
    for text in ["\n    kes reload\n", "without a client certificate"] {
        assert!(printed.contains(text), "{printed}");
    }
    server.reload();

    let has_variables = r#"BAO_ADDR=other VAULT_AGENT_ADDR=other BAO_NAMESPACE=other; . app-access/env; [[ $VAULT_ADDR = $KES_SERVER && $VAULT_TOKEN = $KES_API_KEY && -f $VAULT_CACERT && -z ${BAO_ADDR-}${VAULT_AGENT_ADDR-}${BAO_NAMESPACE-} ]]"#;
    assert_eq!(
        cluster
            .output("kes access grant app --api vault")
            .lines()
            .count(),
        2
    );
    for flags in ["", "--keys b --force", "--sidecar", "--no-sidecar"] {
        cluster.succeeds(&format!(
            "kes access grant app {flags}; grep VAULT_TOKEN app-access/service.env"
        ));
    }
    cluster.succeeds(has_variables);

    cluster.succeeds(&format!("cp before.yml {CONFIG}"));
    server.reload();
    prints(
        &cluster,
        "kes access grant app",
        "the Vault transit API is off",
    );
    cluster.succeeds(&format!("cmp before.yml {CONFIG}"));

    cluster.succeeds("kes access grant app --api kes; ! grep -r 'VAULT_\\|BAO_\\|APIS' app-access");
    cluster.fails(
        "kes access grant alice --preset admin --api vault",
        "not for admins",
    );
}

#[test]
fn the_aws_secret_needs_the_deployed_api_and_any_admin() {
    let (cluster, server) = NewCluster::running();
    let has_current_secret = |directory: &str| {
        cluster.succeeds(&format!(
            "diff <(kes identity aws {directory}/apikey) <(grep _KEY {directory}/aws.env)"
        ));
    };
    cluster.succeeds("kes access grant alice --preset admin");
    cluster.fails(
        "kes identity aws alice-access/apikey",
        "the AWS KMS API is off",
    );

    prints(&cluster, GRANT, "Then repeat this grant");
    cluster.succeeds("test ! -e app-access/aws.env");
    cluster.fails("kes access grant app", "needs the AWS KMS API");
    server.reload();
    prints(
        &cluster,
        &format!(". alice-access/env; {GRANT}"),
        "created aws.env",
    );
    has_current_secret("app-access");
    cluster.succeeds("! grep AWS_ app-access/{env,service.env}");

    // The key of the secrets doesn't keep an auditor from listing the others.
    prints(
        &cluster,
        "kes access grant audit --preset auditor; (. audit-access/env; kes key ls --long)",
        "own key \"aws-kms-clients\" is left out",
    );

    // Any admin can update the other settings. The user's region and lines stay.
    cluster.succeeds(
        "sed -i s/us-east-1/eu-west-1/ app-access/aws.env; echo OWN=1 >>app-access/aws.env",
    );
    prints(
        &cluster,
        ". alice-access/env; kes access grant app --service-dir /etc/app",
        "updated aws.env",
    );
    cluster.succeeds("grep -x AWS_CA_BUNDLE=/etc/app/servers.crt app-access/aws.env");
    has_current_secret("app-access");

    cluster.succeeds("kes identity aws --replace");
    prints(
        &cluster,
        ". alice-access/env; kes access grant app",
        "updated aws.env",
    );
    has_current_secret("app-access");

    // A further identity never gets the secret of the first.
    cluster.succeeds(
        ". alice-access/env; kes access grant app --out second; grep eu-west-1 second/aws.env",
    );
    has_current_secret("second");

    prints(
        &cluster,
        "kes access grant app --api kes; cat app-access/aws.env",
        "\nOWN=1\n",
    );
    cluster.succeeds("test $(cat app-access/aws.env) = OWN=1; echo AWS_ACCESS_KEY_ID=AKIA1 >app-access/aws.env; kes access grant app");
    cluster.fails(GRANT, "credentials of another service");
}

#[test]
fn without_the_directory_of_the_cluster_a_grant_prints_the_section() {
    let (cluster, _server) = NewCluster::running();
    let other = r#"kes init --nodes 1 --port 9 other >/dev/null; mkdir team; mv other team/kes-cluster; cp "$1/servers.crt" team; cd team"#;
    prints(
        &cluster,
        &format!("{other}; KES_CA_FILE=$PWD/servers.crt kes access grant app --keys a --api vault"),
        "\ntransit:\n  enabled: true\n",
    );
    cluster.succeeds(&format!(
        "! grep transit {CONFIG} team/kes-cluster/node1/config.yml"
    ));

    cluster.succeeds(&format!("sed -i 's/^tls:/&\\n  auth: on/' {CONFIG}"));
    prints(
        &cluster,
        "kes access grant b --keys b --api vault",
        "must also set 'transit.require_certificate'",
    );
    cluster.succeeds(&format!("! grep transit {CONFIG}"));
}

#[test]
fn a_client_gets_one_server_that_responds_and_the_port_of_its_api() {
    let cluster = NewCluster::init(3);
    let mut nodes = [1, 2, 3].map(|node| cluster.start(node));
    cluster.succeeds("for s in ${KES_SERVER//,/ }; do kes cluster status --wait -s $s; done");
    let address = || {
        cluster.succeeds("kes access grant app --keys a --api vault >/dev/null; . app-access/env; printf %s $VAULT_ADDR")
    };
    let url_of = |node| format!("https://127.0.0.1:{}", cluster.port_of(node));
    assert_eq!(address(), url_of(1));

    nodes[0].signal(Signal::TERM);
    nodes[0].wait_for_exit(WAIT_TIMEOUT);
    assert_eq!(address(), url_of(2));
    nodes[0] = cluster.start(1);
    assert_eq!(address(), url_of(2));

    cluster.succeeds(r#"for f in "$1"/node*/config.yml; do echo '  address: :8200' >>"$f"; done"#);
    assert_eq!(address(), "https://127.0.0.1:8200");
}

#[test]
fn a_new_cluster_can_have_the_apis_from_the_start() {
    let cluster = NewCluster::init(1);
    cluster.succeeds(&format!(
        r#"rm -r "$1"; kes init --api vault,aws --port {} "$1""#,
        cluster.port_of(1)
    ));
    let _server = cluster.start(1);

    let printed = cluster.succeeds(&format!(
        "kes cluster status --wait; {GRANT} --api vault 2>&1; ls app-access"
    ));
    assert!(
        printed.contains("\naws.env\n") && !printed.contains("is off"),
        "{printed}"
    );
}

#[test]
fn only_an_identity_with_a_policy_and_its_own_connection_gets_its_aws_secret() {
    let (cluster, server) = NewCluster::running();
    cluster.succeeds(&format!("{GRANT}; kes access grant proxy --preset monitor"));
    cluster.succeeds(
        r#"sed -i "s/^tls:/&\n  proxy: {identities: [$(kes identity of proxy-access/apikey)], header: {cert: X-Cert}}/" "$1"/node1/config.yml"#,
    );
    server.reload();
    cluster.succeeds(GRANT);

    let request = |name: &str, query: &str, header: &str| {
        cluster.succeeds(&format!(
            "curl -sS --noproxy '*' --cacert app-access/servers.crt --cert {name}-access/client.crt --key {name}-access/client.key \
             -H \"{header}\" $KES_SERVER/v1/identity/self/describe{query}"
        ))
    };
    let secret = cluster.succeeds("sed -n s/^AWS_SECRET_ACCESS_KEY=//p app-access/aws.env");
    assert!(request("app", "?aws_secret", "").contains(secret.trim()));

    let forwarded = "X-Cert: $(od -An -v -tx1 app-access/client.crt | tr -d '\\n' | tr ' ' %)";
    assert!(request("proxy", "", forwarded).contains(r#""policy":"app""#));
    assert!(request("proxy", "?aws_secret", forwarded).contains("not authorized"));

    cluster.succeeds("kes access grant other --preset monitor; kes access revoke other");
    let token = "X-Vault-Token: $(cat app-access/apikey)";
    assert!(request("other", "?aws_secret", token).contains("not authorized"));
}

#[test]
fn an_admin_without_the_directory_changes_only_the_rules() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds("kes key create a b; kes access grant app --keys a; mkdir elsewhere");
    prints(
        &cluster,
        "cd elsewhere; kes access grant app --keys a,b --force",
        "new rule /v1/key/decrypt/b",
    );
    cluster.succeeds("test -z \"$(ls elsewhere)\"; [ $(kes identity ls --long | grep -c ' app$') = 1 ]; . app-access/env; kes key dek b");

    // Each refusal names a command that works.
    cluster.succeeds("kes key create minio-default; kes access grant minio --keys 'minio-*' --preset object-store");
    for (number, line) in [
        "app",
        "app --keys a,b --api vault",
        "minio --reuse",
        "minio --keys 'minio-*'",
    ]
    .iter()
    .enumerate()
    {
        let refusal = cluster.output(&format!(
            "mkdir {number}; cd {number}; kes access grant {line}"
        ));
        let (_, advice) = refusal.split_once("run: ").expect(&refusal);
        let command = advice.split(['.', '\n']).next().unwrap_or_default();
        cluster.succeeds(&format!("cd {number}; {command}; test -e *-access/apikey"));
    }
}

#[test]
fn with_an_inventory_a_grant_prints_the_playbook_instead_of_a_recipe() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(r#"kes key create minio-default; echo 'kes_backup: {}' >"$1"/inventory.yml"#);
    for (line, expected) in [
        ("backup --preset backup", "\nInstall the files with"),
        (
            "minio --keys 'minio-*' --preset object-store --sidecar",
            "group 'kes_store'",
        ),
    ] {
        let name = line.split(' ').next().unwrap_or_default();
        let printed = cluster.succeeds(&format!(
            "kes access grant {line} --service-dir /etc/kes-access/{name}"
        ));
        assert!(
            printed.contains(expected) && printed.contains("ansible/deploy.yml"),
            "{printed}"
        );
        assert!(
            !printed.contains("shell") && !printed.contains("sudo"),
            "{printed}"
        );
    }
}
