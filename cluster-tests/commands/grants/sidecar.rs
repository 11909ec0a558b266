//! Tests of `kes access grant --sidecar` and `kes sidecar`.

use rustix::process::Signal;

use crate::commands::new_cluster::NewCluster;
use crate::harness::clients::certs::{Credentials, identity};
use crate::harness::http::{ClientSettings, Request};
use crate::harness::machine::proxy::{LinkMode, Network};
use crate::harness::random::rng::Rng;
use crate::harness::server::{Server, free_port};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

const GRANT: &str = "kes key create --if-missing minio-default; kes access grant minio --keys 'minio*' --preset object-store";

/// Start of a script whose commands connect as MinIO does.
const AS_MINIO: &str =
    "unset KES_SERVER KES_API_KEY; . copy/env; KES_CA_FILE=$MINIO_KMS_KES_CAPATH";

/// Grants access with the further `flags`, and runs a sidecar in a copy of the directory.
fn start_sidecar(cluster: &NewCluster, flags: &str) -> Server {
    start_after(cluster, &format!("{GRANT} {flags}"))
}

/// Runs the command `grant`, and a sidecar in a copy of its directory. Waits until the sidecar has checked a node.
fn start_after(cluster: &NewCluster, grant: &str) -> Server {
    let port = free_port();
    cluster.succeeds(&format!(
        "{grant} --sidecar-port {port}; cp -r *-access copy"
    ));

    let args = ["sidecar", "copy"].map(str::to_owned);
    let sidecar = Server::try_start(&cluster.run, port, &args).expect("a sidecar");
    let client = application(cluster, port);
    wait_for("the check of a node", WAIT_TIMEOUT, || {
        let is_up =
            |line: &str| line.starts_with("kes_keystore_endpoint_up") && line.ends_with(" 1");
        metrics(&client).lines().any(is_up).then_some(())
    });
    sidecar
}

/// Returns a client of the server at `port`, with the identity of the application.
fn application(cluster: &NewCluster, port: u16) -> ClientSettings {
    let api_key = cluster.run.read("copy/apikey");
    ClientSettings::with(port, Credentials::of_api_key(api_key.trim()))
}

/// Returns the status and the text of the response. Also works in an asynchronous test, where it blocks.
fn send(client: &ClientSettings, request: &Request) -> (u16, String) {
    let exchange = || {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime")
            .block_on(client.request(request))
    };
    let response = tokio::task::block_in_place(exchange).expect("a response");
    (response.status, response.text())
}

fn metrics(client: &ClientSettings) -> String {
    send(
        client,
        &Request::new("GET", "/v1/metrics").header("Accept", "text/plain;version=0.0.4"),
    )
    .1
}

/// Sends `request` to the node and to the sidecar, and returns their common status. Errors must have the same text.
#[track_caller]
fn common_status(clients: &[ClientSettings; 2], request: &Request) -> u16 {
    let [direct, forwarded] = clients.each_ref().map(|client| {
        let (status, text) = send(client, request);
        (status, (status >= 400).then_some(text))
    });
    assert_eq!(direct, forwarded, "{}", request.path);
    direct.0
}

#[test]
fn minio_gets_the_same_responses_as_from_a_node() {
    let (cluster, node) = NewCluster::running();
    let sidecar = start_sidecar(&cluster, "");
    let clients = [node.port, sidecar.port].map(|port| application(&cluster, port));
    let data_key = cluster.succeeds("kes key create minio-a minio-off other >&2; kes key disable minio-off >&2; kes key dek minio-a");

    for (key, status) in [
        ("minio-a", 200),
        ("minio-none", 404),
        ("minio-off", 403),
        ("other", 403),
        ("with.dots", 403),
    ] {
        let request =
            |method, operation| Request::new(method, &format!("/v1/key/{operation}/{key}"));
        for (method, operation, body) in [
            // MinIO's first request, whose denial has a text of its own.
            ("POST", "generate", r#"{"context":"e30="}"#),
            ("POST", "generate", r#"{"context":"eyJhIjoiYiJ9"}"#),
            ("POST", "decrypt", &data_key),
            ("PUT", "hmac", r#"{"message":"YQ=="}"#),
        ] {
            assert_eq!(
                common_status(&clients, &request(method, operation).body(body)),
                status
            );
        }

        for (method, operation) in [("GET", "describe"), ("GET", "list"), ("DELETE", "delete")] {
            common_status(&clients, &request(method, operation));
        }
        if status != 404 {
            common_status(&clients, &request("POST", "create"));
        }
    }

    for path in [
        "/version",
        "/v1/status",
        "/v1/metrics",
        "/v1/api",
        "/v1/key/list/*",
        "/v1/key/list/minio-*",
    ] {
        assert_eq!(common_status(&clients, &Request::new("GET", path)), 200);
    }
    // The command waits only briefly for a response, which a busy machine may not give in time.
    let diagnosis = wait_for("a diagnosis", WAIT_TIMEOUT, || {
        let printed = cluster.output("kes diagnose --sidecar copy");
        (!printed.contains("does not respond to this command")).then_some(printed)
    });
    assert!(
        !diagnosis.contains("minio-") && !diagnosis.contains("critical"),
        "{diagnosis}"
    );
}

#[test]
fn a_transit_client_gets_the_same_responses_as_from_a_node() {
    let (cluster, node) = NewCluster::running();
    cluster.succeeds(r#"echo 'transit: {enabled: true}' >>"$1/node1/config.yml"; kes reload"#);
    let sidecar = start_after(
        &cluster,
        "kes key create app-a app-off; kes key disable app-off; kes access grant app --keys 'app*'",
    );
    sidecar.reload();
    assert!(
        !cluster
            .output("kes sidecar --check copy; kes diagnose --json")
            .contains("denied")
    );
    cluster.until_printed("kes diagnose --sidecar copy | grep -c 'not responded'", "0");

    let variables = cluster.succeeds(
        r#". copy/env; cmp "$VAULT_CACERT" copy/sidecar.crt; echo $VAULT_ADDR $VAULT_TOKEN"#,
    );
    let token = variables
        .strip_prefix(&format!("https://{}", sidecar.address()))
        .expect(&variables);
    let clients = [node.port, sidecar.port].map(ClientSettings::anonymous);
    for (key, status) in [
        ("app-a", 200),
        ("app-none", 400),
        ("app-off", 403),
        ("other", 403),
    ] {
        let status_of = |path: &str| {
            let request = Request::new("POST", &format!("/v1/transit/{path}"))
                .header("X-Vault-Token", token.trim());
            common_status(&clients, &request.body(r#"{"plaintext":"YQ=="}"#))
        };
        assert_eq!(status_of(&format!("encrypt/{key}")), status);
        assert_eq!(status_of(&format!("datakey/plaintext/{key}")), status);
        assert_eq!(status_of(&format!("keys/{key}")), 403);
        assert_eq!(status_of(&format!("keys/{key}/rotate")), 403);
    }
}

#[test]
fn only_a_grant_with_a_sidecar_gains_the_status_and_the_variables_of_vault() {
    let (cluster, _node) = NewCluster::running();
    let grant = |flags| {
        cluster.succeeds(&format!(
            "kes access grant app {flags}; cat app-access/*env"
        ))
    };
    let direct = grant("--keys a");
    assert!(!direct.contains("/v1/status") && !direct.contains("VAULT_"));
    cluster.succeeds("echo VAULT_ADDR=own >>app-access/service.env");
    assert!(grant("").contains("VAULT_ADDR=own"));

    assert!(grant("--sidecar").contains("new rule /v1/status"));
    assert!(grant("").contains("Nothing has changed"));
    assert_eq!(
        cluster.succeeds("grep VAULT_ADDR app-access/service.env"),
        "VAULT_ADDR=https://127.0.0.1:7370\n"
    );
    assert!(!cluster.succeeds("kes access ls").contains("custom"));
    cluster.fails(
        "kes access grant app --kv 'secret/*' --force",
        "serves no KV",
    );

    // Running sidecars still need the rule.
    let without = grant("--no-sidecar --keys a");
    assert!(without.contains("/v1/status") && without.contains("dropped from env: VAULT_ADDR"));
    cluster.succeeds("! grep VAULT_ app-access/*env");
}

#[test]
fn a_sidecar_names_a_node_that_it_does_not_use_and_cannot_reach() {
    let (cluster, mut node) = NewCluster::running();
    let sidecar = start_sidecar(&cluster, "--server $KES_SERVER,127.0.0.1:1");
    let problem = "https://127.0.0.1:1: failed to connect";
    sidecar.until_logged(&[problem]);
    assert!(
        cluster
            .succeeds("kes sidecar --check copy 2>&1")
            .contains(problem)
    );
    for command in [
        "kes diagnose --sidecar copy",
        "unset ${!KES_@}; . copy/env; kes diagnose",
    ] {
        cluster.until_printed(command, problem);
    }

    let policy = format!(
        "  prometheus: {{allow: [/v1/metrics], identities: [{}]}}",
        identity("ops")
    );
    cluster.succeeds(&format!("echo '{policy}' >>copy/sidecar.yml"));
    sidecar.reload();
    let scraped = metrics(&ClientSettings::named(sidecar.port, "ops"));
    assert!(
        scraped.contains(r#"_up{endpoint="https://127.0.0.1:1"} 0"#),
        "{scraped}"
    );

    cluster.succeeds("sed -i 's/127.0.0.1:1\"/127.0.0.1:2\"/' copy/sidecar.yml");
    cluster.until_printed("kes diagnose --sidecar copy", "reload the sidecar");

    node.kill();
    let status = send(
        &application(&cluster, sidecar.port),
        &Request::new("GET", "/v1/status"),
    );
    assert_eq!(status.0, 503);
    cluster.fails("kes sidecar --check copy", &node.address().to_string());
}

#[test]
fn the_diagnosis_of_the_cluster_finds_a_sidecar_with_a_former_node() {
    let (cluster, _node) = NewCluster::running();
    let grant = "kes access grant app --keys 'app*' --sidecar";
    cluster.succeeds(&format!(
        "{grant} --endpoints $KES_SERVER,https://127.0.0.1:1"
    ));

    let problem = "warning   the sidecar in 'app-access' lists https://127.0.0.1:1, which is not";
    cluster.until_printed("kes diagnose", problem);

    cluster.succeeds(&format!("{grant} --endpoints $KES_SERVER"));
    assert!(!cluster.output("kes diagnose").contains("app-access"));
}

#[test]
fn a_sidecar_keeps_its_identity_when_its_files_are_replaced() {
    let (cluster, _node) = NewCluster::running();
    let sidecar = start_sidecar(&cluster, "");
    assert!(
        cluster
            .succeeds("kes access grant minio --out new")
            .contains("restart all at once")
    );

    cluster.succeeds("cp new/client.* copy");
    cluster.fails("kes sidecar --check copy", "different identities");
    cluster.succeeds("cp new/* copy");
    cluster.until_printed("kes diagnose --sidecar copy", "still serves the old one");
    sidecar.signal(Signal::HUP);
    sidecar.until_logged(&[
        "restart sidecar and application together",
        "'client.crt' has another identity",
    ]);

    cluster.succeeds("unset ${!KES_@}; . minio-access/env; kes key create minio-a");
    cluster.succeeds("kes key info minio-a | grep $(kes identity of minio-access/apikey)");
}

#[test]
fn a_repeated_grant_reads_edited_files() {
    let (cluster, _node) = NewCluster::running();
    cluster.succeeds(&format!("{GRANT} --sidecar --service-dir /first"));

    for (file, edit, expected) in [
        (
            "sidecar.yml",
            "s/:7370/:7001 # moved/",
            "ENDPOINT=https://127.0.0.1:7001\n",
        ),
        (
            "sidecar.yml",
            r#"s/^address.*/address: ":7002"/"#,
            "address: 0.0.0.0:7002\n",
        ),
        (
            "service.env",
            r#"s,DIR=.*,DIR="/a" ,"#,
            "CAPATH=/a/sidecar.crt\n",
        ),
        (
            "service.env",
            r#"s,DIR=.*,DIR = "/b c" # moved,"#,
            "CAPATH='/b c/sidecar.crt'\n",
        ),
    ] {
        let files = cluster.succeeds(&format!(
            "sed -i '{edit}' minio-access/{file}; {GRANT}; cat minio-access/*"
        ));
        assert!(files.contains(expected), "{edit}: {files}");
    }

    cluster.fails(
        &format!("sed -i s/:7002/:x/ minio-access/sidecar.yml; {GRANT}"),
        "no valid 'address'",
    );
}

#[test]
fn a_repeated_grant_keeps_or_names_the_edits_of_a_sidecar() {
    let (cluster, _node) = NewCluster::running();
    cluster.succeeds(&format!("{GRANT} --sidecar"));
    let grant_after = |edit: &str| {
        cluster.output(&format!(
            "sed -i '{edit}' minio-access/sidecar.yml; kes access grant minio; cat minio-access/sidecar.yml"
        ))
    };

    let stripped = grant_after("s/#.*//; $a\\  prometheus: {allow: [/v1/metrics]}");
    assert!(
        stripped.contains("\n  prometheus:") && !stripped.contains("WARNING"),
        "{stripped}"
    );

    let reset = grant_after("s/127.0.0.1:7370/172.17.0.1:7370/; s/cert: sidecar/cert: own/");
    assert!(
        reset.contains("WARNING: reset in sidecar.yml: address, tls.cert:"),
        "{reset}"
    );
}

#[test]
fn a_grant_gives_a_sidecar_its_rule_back_and_the_mounts_of_the_nodes() {
    let (cluster, _node) = NewCluster::running();
    let apply = r#"echo '{"allow": ["/v1/key/encrypt/a"]}' | kes policy create --force app - 2>&1"#;
    cluster.succeeds(&format!(
        "kes key create a; {apply}; kes access grant app --sidecar --out app-access"
    ));
    assert!(!cluster.output("kes diagnose --json").contains("mounts"));
    assert!(cluster.succeeds(apply).contains("/v1/status"));

    cluster.succeeds(
        r#"echo 'transit: {enabled: true, mount: ceph}' >>"$1/node1/config.yml"; kes reload"#,
    );
    cluster.succeeds("kes access grant app | grep 'new rule /v1/status'");
    let sidecar = start_after(&cluster, "kes access grant app");

    let token = cluster.run.read("copy/apikey");
    for mount in ["ceph", "transit"] {
        let request = Request::new("POST", &format!("/v1/{mount}/encrypt/a"))
            .header("X-Vault-Token", token.trim())
            .body(r#"{"plaintext":"YQ=="}"#);
        let (status, text) = send(&ClientSettings::anonymous(sidecar.port), &request);
        assert_eq!(status, 200, "{text}");
    }
}

#[test]
fn a_denied_create_has_the_usual_text_only_if_the_key_is_usable() {
    let (cluster, node) = NewCluster::running();
    let sidecar = start_sidecar(&cluster, "");
    let clients = [node.port, sidecar.port].map(|port| application(&cluster, port));
    cluster.succeeds(
        r#"kes key create minio-a minio-off other; kes key disable minio-off
        echo '{"allow": ["/v1/status", "/v1/key/decrypt/minio*"]}' | kes policy create --force minio -"#,
    );

    for key in ["minio-a", "minio-none", "minio-off", "other"] {
        let request = Request::new("POST", &format!("/v1/key/create/{key}"));
        assert_eq!(common_status(&clients, &request), 403);

        let (_, text) = send(&clients[0], &request);
        assert_eq!(text.contains("to create"), key != "minio-a", "{text}");
    }
    cluster.fails(
        &format!("{AS_MINIO}; kes key create other"),
        "insufficient permissions\n",
    );
}

#[test]
fn a_sidecar_serves_only_its_application_with_that_identity() {
    let (cluster, _server) = NewCluster::running();
    let sidecar = start_sidecar(&cluster, "");

    cluster.succeeds(&format!("{AS_MINIO}; kes key create minio-a; kes key dek minio-a; kes key hmac minio-a a; kes key ls; kes status --wait"));
    cluster.succeeds("kes key info minio-a | grep $(kes identity of copy/apikey)");
    assert!(!cluster.output("kes diagnose --json").contains("denied"));
    assert!(
        !sidecar.stderr().contains("level=ERROR"),
        "{}",
        sidecar.stderr()
    );

    cluster.fails(&format!("{AS_MINIO}; kes key rm minio-a"), "not authorized");
    let as_admin = format!("kes key dek --server {} minio-a", sidecar.address());
    cluster.fails(&as_admin, "certificate");
    cluster.fails(
        &format!("KES_CA_FILE=copy/sidecar.crt {as_admin}"),
        "not authorized",
    );

    cluster.succeeds("kes sidecar --check copy; kes access revoke minio");
    cluster.fails("kes sidecar --check copy", "access denied");
}

#[test]
fn a_grant_gains_keeps_and_loses_its_sidecar() {
    let (cluster, _server) = NewCluster::running();
    let files = || cluster.succeeds("cat minio-access/*");
    let grant = |flags| cluster.succeeds(&format!("kes access grant minio {flags} 2>&1"));
    cluster.succeeds(GRANT);
    let direct = files();
    cluster.fails("kes sidecar minio-access", "has no sidecar.yml");

    assert!(!grant("--sidecar --sidecar-port 7000").contains("WARNING"));
    cluster
        .succeeds("grep -x MINIO_KMS_KES_ENDPOINT=https://127.0.0.1:7000 minio-access/service.env");
    cluster.succeeds("echo 'log: { audit: on }' >>minio-access/sidecar.yml");
    let with_sidecar = files();
    assert!(grant("").contains("Nothing has changed"));
    assert!(grant("--server $KES_SERVER,127.0.0.1:1").contains("added the server"));
    assert!(grant("").contains("WARNING: dropped the server https://127.0.0.1:1:"));
    cluster.fails(
        "kes access grant minio --preset sign --force",
        "--no-sidecar",
    );
    assert_eq!(files(), with_sidecar);

    grant("--out replacement");
    cluster.succeeds("grep :7000 replacement/service.env; kes sidecar --check replacement");
    let insecure = cluster.output("unset KES_CA_FILE; kes access grant minio -k");
    assert!(
        insecure.contains("WARNING: changed which certificates"),
        "{insecure}"
    );

    assert!(!grant("--no-sidecar").contains("WARNING"));
    assert_eq!(files(), direct);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_requests_to_distant_servers_are_not_hedged() {
    let (cluster, server) = NewCluster::running();
    let network = Network::start(&[server.port; 3], &mut Rng::new(1));
    network.set_all(LinkMode::Slowest);
    let servers = [0, 1, 2].map(|to| format!("127.0.0.1:{}", network.port(0, to)));
    let _sidecar = start_sidecar(&cluster, &format!("--server {}", servers.join(",")));

    let curl =
        "cd copy; . ./env; curl -fsS --cacert sidecar.crt --cert client.crt --key client.key";
    let keys = cluster.succeeds(&format!(
        "{curl} --parallel -d {{}} $MINIO_KMS_KES_ENDPOINT/v1/key/generate/minio-default?[1-500]"
    ));
    assert_eq!(keys.matches("ciphertext").count(), 500);

    let hedges = cluster.succeeds(&format!(
        "{curl} $MINIO_KMS_KES_ENDPOINT/v1/metrics | sed -n 's/^kes_keystore_hedges_total //p'"
    ));
    assert!(
        hedges.trim().parse::<u32>().expect("a number") < 5,
        "{hedges}"
    );
}

#[test]
fn a_sidecar_reports_the_key_names_that_it_rejects() {
    let (cluster, _node) = NewCluster::running();
    let sidecar = start_sidecar(&cluster, "");
    let client = application(&cluster, sidecar.port);
    for name in ["minio.prod", "alias/minio-shop"] {
        let request = Request::new("PUT", &format!("/v1/key/generate/{name}")).body("{}");
        assert_eq!(send(&client, &request).0, 400);
        sidecar.until_logged(&[&format!("'{name}' is rejected")]);
        cluster.until_printed("kes diagnose --sidecar copy", name);
    }
}
