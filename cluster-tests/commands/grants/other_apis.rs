//! Tests `kes access grant --api`. `rigs/clients/grant.sh` runs the real clients with its files.

use rustix::process::Signal;

use crate::commands::new_cluster::NewCluster;
use crate::harness::wait::WAIT_TIMEOUT;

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
fn the_aws_secret_needs_the_deployed_api_and_the_configured_admin() {
    const GRANT: &str = "kes access grant app --keys 'app*' --api aws";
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

    cluster.fails(GRANT, "First turn the AWS KMS API on");
    server.reload();
    cluster.fails(
        &format!(". alice-access/env; {GRANT}"),
        "First become the configured admin",
    );
    cluster.succeeds("test ! -e app-access/aws.env");
    prints(&cluster, GRANT, "created aws.env");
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
        "keeps its secret",
    );
    cluster.succeeds("grep -x AWS_CA_BUNDLE=/etc/app/servers.crt app-access/aws.env");
    has_current_secret("app-access");

    cluster.succeeds("kes identity aws --replace");
    prints(&cluster, "kes access grant app", "updated aws.env");
    has_current_secret("app-access");

    // A further identity never gets the secret of the first.
    cluster.fails(
        ". alice-access/env; kes access grant app --out second",
        "configured admin",
    );
    cluster.succeeds(
        "test ! -e second/aws.env; kes access grant app --out third; grep eu-west-1 third/aws.env",
    );
    has_current_secret("third");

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
fn the_steps_for_a_sidecar_are_those_of_the_manual() {
    let (cluster, _server) = NewCluster::running();
    let printed = cluster.succeeds(
        "kes access grant store --keys 'store-*' --sidecar --service-dir /etc/kes-access/store",
    );

    let commands = printed
        .lines()
        .map(str::trim)
        .filter(|line| line.starts_with("sudo "));
    let block = format!("```sh\n{}\n```", commands.collect::<Vec<_>>().join("\n"));
    assert!(
        include_str!("../../../src/docs/deploy/sidecar.md").contains(&block),
        "{printed}"
    );
}
