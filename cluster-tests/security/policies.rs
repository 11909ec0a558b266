//! Tests changes to policies and identities while a cluster serves.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use rcgen::{KeyPair, PKCS_ED25519};
use serde_json::{Value, json};

use crate::harness::clients::certs::{Credentials, api_key, identity, identity_of_key};
use crate::harness::cluster::Cluster;
use crate::harness::command::pty::Terminal;
use crate::harness::http::{ClientSettings, Connection, Request, Response};
use crate::harness::server::single_node::single_node_config;
use crate::harness::server::{Server, TestDirectory};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};

/// A client that doesn't appear in the configuration.
struct UnconfiguredClient {
    credentials: Arc<Credentials>,
    identity: String,
}

impl UnconfiguredClient {
    fn new() -> Self {
        let key = KeyPair::generate_for(&PKCS_ED25519).expect("a key");
        Self {
            credentials: Credentials::of_key(&key),
            identity: identity_of_key(&key),
        }
    }

    fn dial(&self, port: u16) -> ClientSettings {
        ClientSettings::with(port, Arc::clone(&self.credentials))
    }

    async fn connect(&self, server: &Server) -> Connection {
        self.dial(server.port).connect().await.expect("connect")
    }

    /// Describes a key that doesn't exist, and returns the status code.
    async fn describe(&self, port: u16) -> u16 {
        self.dial(port)
            .get("/v1/key/describe/absent")
            .await
            .expect("an answer")
            .status
    }
}

async fn admin(server: &Server) -> Connection {
    let dial = ClientSettings::named(server.port, "admin");
    dial.connect().await.expect("connect")
}

async fn send(client: &mut Connection, request: &Request) -> Response {
    client.exchange(request).await.expect("an answer")
}

async fn get(client: &mut Connection, path: &str) -> Response {
    send(client, &Request::new("GET", path)).await
}

fn write_policy_request(name: &str, body: impl ToString) -> Request {
    Request::new("POST", &format!("/v1/policy/write/{name}")).body(body.to_string())
}

fn assign(policy: &str, identity: &str) -> Request {
    let body = json!({ "identity": identity }).to_string();
    Request::new("POST", &format!("/v1/policy/assign/{policy}")).body(body)
}

fn delete_policy(name: &str) -> Request {
    Request::new("DELETE", &format!("/v1/policy/delete/{name}"))
}

fn delete_identity(identity: &str) -> Request {
    Request::new("DELETE", &format!("/v1/identity/delete/{identity}"))
}

#[track_caller]
fn assert_succeeded(answer: &Response) {
    assert_eq!(
        (answer.status, answer.text().as_str()),
        (200, ""),
        "{answer:?}"
    );
}

#[track_caller]
fn assert_refused(answer: &Response, status: u16, message: &str) {
    assert_eq!(answer.status, status, "{}", answer.text());
    assert_eq!(answer.json()["message"], message);
}

/// Creates a key as `client` and returns the status code.
async fn create(client: &mut Connection, name: &str) -> u16 {
    let request = Request::new("PUT", &format!("/v1/key/create/{name}"));
    send(client, &request).await.status
}

/// A wildcard rule that was written for a server without a cluster also allows the cluster's routes for changing
/// policies. The server warns about such a rule at startup, after a reload and when the policy is written.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permissions_granted_only_by_a_wildcard_cause_a_warning() {
    const RULE: &str = "the rule '/v1/policy/*' also allows '/v1/policy/write/*', '/v1/policy/assign/*', \
                        '/v1/policy/delete/*'";
    let run = TestDirectory::new();
    let auditor = format!(
        "policy:\n  auditor:\n    allow: [ /v1/policy/* ]\n    identities: [ {} ]\n",
        identity("unknown")
    );
    let config = single_node_config(&run).replace("policy:\n", &auditor);
    let server = Server::with_config(&run, "server.yml", &config);

    let told = |name: &str| {
        let text = format!("policy '{name}': {RULE}");
        server.stderr().matches(&text).count()
    };
    wait_for("the warning", WAIT_TIMEOUT, || {
        (told("auditor") == 1).then_some(())
    });

    // The rule still grants access, because existing configurations may rely on it.
    let mut client = ClientSettings::named(server.port, "unknown")
        .connect()
        .await;
    let client = client.as_mut().expect("connect");
    assert_succeeded(
        &send(
            client,
            &write_policy_request("late", json!({"allow": ["/v1/policy/*"]})),
        )
        .await,
    );
    wait_for("the other", WAIT_TIMEOUT, || {
        (told("late") == 1).then_some(())
    });

    let denied = config.replace(
        "allow: [ /v1/policy/* ]",
        "allow: [ /v1/policy/* ]\n    deny: [ /v1/policy/write/*, /v1/policy/assign/*, /v1/policy/delete/* ]",
    );
    run.write("server.yml", run.fill_placeholders(&denied, server.port));
    server.reload();
    assert_eq!(told("auditor"), 1, "{}", server.stderr());
    let refused = send(client, &write_policy_request("late", json!({"allow": []}))).await;
    assert_eq!(refused.status, 403, "{}", refused.text());

    run.write("server.yml", run.fill_placeholders(&config, server.port));
    server.reload();
    wait_for("the warning again", WAIT_TIMEOUT, || {
        (told("auditor") == 2).then_some(())
    });

    // Policies stored in the cluster are also checked at startup, because they may predate the warning.
    drop(server);
    let server = Server::with_config(&run, "server.yml", &config);
    for name in ["auditor", "late"] {
        server.until_logged(&[&format!("policy '{name}': {RULE}")]);
    }
}

/// Every change applies to the next request, even on connections that were already open.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_change_applies_immediately() {
    let run = TestDirectory::new();
    let server = Server::with_config(&run, "server.yml", &single_node_config(&run));
    let (mut admin, stranger) = (admin(&server).await, UnconfiguredClient::new());
    let mut client = stranger.connect(&server).await;
    assert_eq!(create(&mut client, "a1").await, 403);

    let rules = json!({"allow": ["/v1/key/create/a*"], "deny": ["/v1/key/create/ab*"]});
    assert_succeeded(&send(&mut admin, &write_policy_request("creators", rules)).await);
    assert_eq!(create(&mut client, "a1").await, 403, "not assigned yet");
    assert_succeeded(&send(&mut admin, &assign("creators", &stranger.identity)).await);
    assert_eq!(create(&mut client, "a1").await, 200);
    assert_eq!(create(&mut client, "ab").await, 403);
    assert_eq!(create(&mut client, "b1").await, 403);

    // Overwrite the policy, using the format of older clients.
    let older = json!({
        "Allow": ["/v1/key/create/b*"],
        "Deny": null,
        "Info": {"name": "", "created_at": "0001-01-01T00:00:00Z"},
    });
    assert_succeeded(&send(&mut admin, &write_policy_request("creators", older)).await);
    assert_eq!(create(&mut client, "a2").await, 403);
    assert_eq!(create(&mut client, "b1").await, 200);

    // Assign another policy, written in the format of newer clients, and then remove the assignment.
    let newer = json!({"allow": {"/v1/key/create/c*": {}}});
    assert_succeeded(&send(&mut admin, &write_policy_request("others", newer)).await);
    let upper = stranger.identity.to_uppercase();
    assert_succeeded(&send(&mut admin, &assign("others", &upper)).await);
    assert_eq!(create(&mut client, "b2").await, 403);
    assert_eq!(create(&mut client, "c1").await, 200);
    assert_succeeded(&send(&mut admin, &delete_policy("creators")).await);
    assert_eq!(create(&mut client, "c2").await, 200);
    assert_succeeded(&send(&mut admin, &delete_identity(&upper)).await);
    assert_eq!(create(&mut client, "c3").await, 403);

    // Deleting a policy unassigns it from all identities.
    assert_succeeded(&send(&mut admin, &assign("others", &stranger.identity)).await);
    assert_eq!(create(&mut client, "c3").await, 200);
    assert_succeeded(&send(&mut admin, &delete_policy("others")).await);
    assert_eq!(create(&mut client, "c4").await, 403);
    let gone = delete_identity(&stranger.identity);
    assert_refused(
        &send(&mut admin, &gone).await,
        404,
        "identity does not exist",
    );
}

async fn list_names(client: &mut Connection, path: &str, member: &str) -> Vec<String> {
    let answer = get(client, path).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    let names = answer.json()[member].as_array().expect("a list").clone();
    let text = |name: Value| name.as_str().expect("a name").to_owned();
    names.into_iter().map(text).collect()
}

/// Descriptions and listings include policies from both the configuration and the cluster, and show who created them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configured_and_cluster_policies_are_both_listed() {
    let run = TestDirectory::new();
    let server = Server::with_config(&run, "server.yml", &single_node_config(&run));
    let (mut admin, stranger) = (admin(&server).await, UnconfiguredClient::new());
    // Any client whose policy allows it can write policies, not just the admin.
    let dial = ClientSettings::named(server.port, "allowall");
    let mut allowed = dial.connect().await.expect("connect");
    let rules = json!({"allow": ["/v1/status", "/v1/a<b"]});
    assert_succeeded(&send(&mut allowed, &write_policy_request("late", rules)).await);
    assert_succeeded(&send(&mut allowed, &assign("late", &stranger.identity)).await);
    server.until_logged(&["policy 'late': the rule '/v1/a<b' matches no path of the API"]);
    let dial = ClientSettings::named(server.port, "app");
    let denied = dial
        .request(&write_policy_request("mine", "{}"))
        .await
        .expect("an answer");
    assert_eq!(denied.status, 403, "{}", denied.text());

    let names = list_names(&mut admin, "/v1/policy/list/*", "names").await;
    let expected = ["all", "late", "my-app", "my-ops", "no-rules", "unassigned"];
    assert_eq!(names, expected);
    let identities = list_names(&mut admin, "/v1/identity/list/*", "identities").await;
    assert!(identities.contains(&stranger.identity), "{identities:?}");
    assert!(identities.contains(&identity("app")), "{identities:?}");

    let read = get(&mut admin, "/v1/policy/read/late").await.json();
    assert_eq!(read["allow"], json!({"/v1/status": {}, "/v1/a<b": {}}));
    assert_eq!(read["created_by"], identity("allowall"), "{read}");
    let configured = get(&mut admin, "/v1/policy/read/my-app").await.json();
    assert_eq!(configured["created_by"], identity("admin"), "{configured}");
    let path = format!("/v1/identity/describe/{}", stranger.identity);
    let described = get(&mut admin, &path).await.json();
    assert_eq!(described["policy"], "late", "{described}");
    assert_eq!(described["created_by"], identity("allowall"), "{described}");
    let mut client = stranger.connect(&server).await;
    let own = get(&mut client, "/v1/identity/self/describe").await.json();
    assert_eq!(own["allow"], read["allow"], "{own}");

    let status = get(&mut admin, "/v1/cluster/status").await.json();
    assert_eq!(
        (&status["policies"], &status["identities"]),
        (&json!(1), &json!(1)),
        "{status}"
    );
    let stdout = server.stdout();
    for message in [
        "policy 'late' written".to_owned(),
        format!("policy 'late' assigned to identity '{}'", stranger.identity),
    ] {
        assert!(stdout.contains(&message), "{message}\n{stdout}");
    }
}

/// Acknowledged changes survive a kill and apply from the first request after the restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policy_changes_survive_a_kill() {
    let run = TestDirectory::new();
    let config = single_node_config(&run);
    let mut server = Server::with_config(&run, "server.yml", &config);
    let mut connection = admin(&server).await;
    let (kept, dropped) = (UnconfiguredClient::new(), UnconfiguredClient::new());
    let rules = json!({"allow": ["/v1/key/create/a*"]});
    assert_succeeded(&send(&mut connection, &write_policy_request("creators", rules)).await);
    for stranger in [&kept, &dropped] {
        assert_succeeded(&send(&mut connection, &assign("creators", &stranger.identity)).await);
    }
    assert_succeeded(&send(&mut connection, &delete_identity(&dropped.identity)).await);
    server.kill();

    let server = Server::with_config(&run, "server.yml", &config);
    let mut client = dropped.connect(&server).await;
    assert_eq!(create(&mut client, "a1").await, 403);
    let mut client = kept.connect(&server).await;
    assert_eq!(create(&mut client, "a1").await, 200);
}

/// Policies and identities from the configuration file can't be changed through the API.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configured_policies_cannot_be_changed_through_the_api() {
    let run = TestDirectory::new();
    let server = Server::with_config(&run, "server.yml", &single_node_config(&run));
    let (mut admin, stranger) = (admin(&server).await, UnconfiguredClient::new());

    let policy =
        "policy 'my-app' is defined in the configuration file and can be changed only there";
    for request in [
        write_policy_request("my-app", "{}"),
        assign("my-app", &stranger.identity),
        delete_policy("my-app"),
    ] {
        assert_refused(&send(&mut admin, &request).await, 409, policy);
    }

    assert_succeeded(&send(&mut admin, &write_policy_request("late", "{}")).await);
    let app = identity("app");
    let assigned = format!(
        "identity '{app}' is assigned in the configuration file and can be changed only there"
    );
    for request in [assign("late", &app), delete_identity(&app)] {
        assert_refused(&send(&mut admin, &request).await, 409, &assigned);
    }

    let dial = ClientSettings::named(server.port, "allowall");
    let mut allowed = dial.connect().await.expect("connect");
    let root = identity("admin");
    assert_refused(
        &send(&mut allowed, &assign("late", &root)).await,
        400,
        "cannot assign policy to system admin",
    );
    assert_refused(
        &send(&mut admin, &assign("late", &root)).await,
        403,
        "identity cannot assign policy to itself",
    );
    assert_refused(
        &send(&mut admin, &delete_identity(&root)).await,
        400,
        "cannot delete system admin",
    );

    let mut client = ClientSettings::named(server.port, "app")
        .connect()
        .await
        .expect("connect");
    assert_eq!(create(&mut client, "my-app-key").await, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_change_no_policy() {
    let run = TestDirectory::new();
    let server = Server::with_config(&run, "server.yml", &single_node_config(&run));
    let (mut admin, stranger) = (admin(&server).await, UnconfiguredClient::new());

    let id = &stranger.identity;
    let path = |name| format!("/v1/policy/assign/{name}");
    let to_nobody = |body: &str| Request::new("POST", &path("late")).body(body);
    let invalid = "invalid request body";
    let bad_name = "policy name 'a.b' is empty, too long or contains invalid characters";
    let bad_identity = "identity 'a.b' is empty, too long or contains invalid characters";
    let rules = json!({"allow": ["/v1/x".repeat(4000)]});

    for (request, status, message) in [
        (write_policy_request("late", ""), 400, invalid),
        (write_policy_request("late", "[]"), 400, invalid),
        (
            write_policy_request("late", "{\"allow\":[1]}"),
            400,
            invalid,
        ),
        (
            write_policy_request("late", "{\"allow\":\"/v1/x\"}"),
            400,
            invalid,
        ),
        (
            write_policy_request("late", rules),
            413,
            "policy is too large",
        ),
        (
            write_policy_request("late", json!({"allow": [], "deny": ["/v1/a\u{1b}[1A"]})),
            400,
            "pattern '/v1/a\\u{1b}[1A' contains control characters or invisible characters",
        ),
        (write_policy_request("a.b", "{}"), 400, bad_name),
        (assign("a.b", id), 400, bad_name),
        (assign("none", id), 404, "policy does not exist"),
        (assign("late", "a.b"), 400, bad_identity),
        (to_nobody("{}"), 400, "identity is unknown"),
        (to_nobody("{\"identity\":null}"), 400, "identity is unknown"),
        (to_nobody(""), 400, invalid),
        (to_nobody("{\"identity\":7}"), 400, invalid),
        (delete_policy("late"), 404, "policy does not exist"),
        (delete_policy("a.b"), 400, bad_name),
        (delete_identity(id), 404, "identity does not exist"),
        (delete_identity("a.b"), 400, bad_identity),
        (
            Request::new("PUT", "/v1/policy/write/late").body("{}"),
            405,
            "received method 'PUT' expected 'POST'",
        ),
    ] {
        assert_refused(&send(&mut admin, &request).await, status, message);
    }

    // The server stops reading an oversized body and closes the connection, so use a new one each time.
    for request in [
        write_policy_request("late", " ".repeat((1 << 20) + 1)),
        to_nobody(&" ".repeat((1 << 10) + 1)),
    ] {
        let dial = ClientSettings::named(server.port, "admin");
        let answer = dial.request(&request).await.expect("an answer");
        assert_refused(&answer, 400, invalid);
    }

    let names = list_names(&mut admin, "/v1/policy/list/late*", "names").await;
    assert!(names.is_empty(), "{names:?}");
}

fn reload(server: &Server, config: &str) {
    let run = &server.run;
    run.write("server.yml", run.fill_placeholders(config, server.port));
    server.reload();
}

/// A reload changes only the policies from the configuration. If a cluster policy has the same name, the configured
/// policy wins, and applies only to its configured identities.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reload_keeps_the_policies_of_the_cluster() {
    let run = TestDirectory::new();
    let config = single_node_config(&run);
    let server = Server::with_config(&run, "server.yml", &config);
    let (mut admin, stranger) = (admin(&server).await, UnconfiguredClient::new());
    let rules = json!({"allow": ["/v1/key/create/a*"]});
    assert_succeeded(&send(&mut admin, &write_policy_request("late", rules)).await);
    assert_succeeded(&send(&mut admin, &assign("late", &stranger.identity)).await);
    let mut client = stranger.connect(&server).await;
    assert_eq!(create(&mut client, "a1").await, 200);

    let more = config.replace(
        "  unassigned:",
        "  early:\n    allow: [/v1/x]\n  unassigned:",
    );
    reload(&server, &more);
    let names = list_names(&mut admin, "/v1/policy/list/*", "names").await;
    assert!(names.contains(&"early".to_owned()), "{names:?}");
    assert_eq!(create(&mut client, "a2").await, 200);

    let same = config.replace(
        "  unassigned:",
        "  late:\n    allow: [/v1/key/*]\n  unassigned:",
    );
    reload(&server, &same);
    assert_eq!(create(&mut client, "a3").await, 403);
    assert!(
        server
            .stderr()
            .contains("ignored cluster policies or identities"),
        "{}",
        server.stderr()
    );
    reload(&server, &config);
    assert_eq!(create(&mut client, "a3").await, 200);
}

/// A policy change applies immediately on the node that handled it, and soon on the other nodes. A node that was down
/// applies it before its first response.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policy_changes_reach_all_nodes() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let (near, far) = ((leader + 1) % 3, (leader + 2) % 3);
    let (kept, dropped) = (UnconfiguredClient::new(), UnconfiguredClient::new());
    let rules = json!({"allow": ["/v1/key/describe/*"]});
    let mut admin = cluster.nodes[near].dial().connect().await.expect("connect");
    assert_succeeded(&send(&mut admin, &write_policy_request("readers", rules)).await);
    for stranger in [&kept, &dropped] {
        assert_succeeded(&send(&mut admin, &assign("readers", &stranger.identity)).await);
        let port = cluster.nodes[near].port;
        assert_eq!(stranger.describe(port).await, 404, "allowed at once");
    }
    for index in [leader, far] {
        until_describe(&kept, cluster.nodes[index].port, 404).await;
    }

    // Make the next change while the former leader is down.
    cluster.nodes[leader].kill();
    let path = format!("/v1/identity/delete/{}", dropped.identity);
    let deleted = cluster.nodes[near].call("DELETE", &path).await;
    assert_succeeded(&deleted);
    assert_eq!(dropped.describe(cluster.nodes[near].port).await, 403);
    until_describe(&dropped, cluster.nodes[far].port, 403).await;
    cluster.nodes[leader].start();
    let port = cluster.nodes[leader].port;
    assert_eq!(dropped.describe(port).await, 403, "it caught up first");
    until_describe(&kept, port, 404).await;
}

/// Waits until `stranger` gets `status` when it describes a key that doesn't exist.
async fn until_describe(stranger: &UnconfiguredClient, port: u16, status: u16) {
    let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(20));
    while stranger.describe(port).await != status {
        wait.retry(format!("not {status} on {port}")).await;
    }
}

/// Changes policies with the command line, reading them from a file and from standard input.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_are_changed_on_the_command_line() {
    let run = TestDirectory::new();
    let server = Server::with_config(&run, "server.yml", &single_node_config(&run));
    let (one, other) = (UnconfiguredClient::new(), UnconfiguredClient::new());

    let kes = |args: &[&str]| {
        let output = run.kes(server.port, &api_key("admin"), args);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
        (output.status.code(), stdout, stderr)
    };
    let done = (Some(0), String::new(), String::new());

    run.write("late.json", r#"{"allow": ["/v1/key/create/a*"]}"#);
    assert_eq!(kes(&["policy", "create", "-k", "late", "late.json"]), done);

    // Identities copied from a configuration file may include quotes and spaces.
    let quoted = format!(" \"{}\" ", other.identity);
    let assigned = kes(&["policy", "assign", "-k", "late", &one.identity, &quoted]);
    assert_eq!(assigned, done);
    let (_, described, _) = kes(&["identity", "info", "-k", &quoted]);
    assert!(described.contains("late"), "{described}");
    let mut client = other.connect(&server).await;
    assert_eq!(create(&mut client, "a1").await, 200);

    // An API key passed by mistake must be redacted, because command output ends up in logs.
    let secret = api_key("app");
    let (code, stdout, stderr) = kes(&["policy", "assign", "-k", "late", &secret]);
    assert_eq!((code, &*stdout), (Some(1), ""), "{stderr}");
    let (_, secret) = secret.rsplit_once(':').expect("a key");
    assert!(
        stderr.contains("kes:v1:…") && !stderr.contains(secret),
        "{stderr}"
    );

    let (_, shown, _) = kes(&["policy", "show", "-k", "late"]);
    run.write("shown.json", &shown);
    let copied = run
        .command(&["policy", "create", "-k", "copy", "-"])
        .env("MINIO_KES_SERVER", format!("127.0.0.1:{}", server.port))
        .env("MINIO_KES_API_KEY", api_key("admin"))
        .stdin(std::fs::File::open(run.path("shown.json")).expect("a file"))
        .stdout(Stdio::null())
        .status();
    assert!(copied.expect("a client").success());
    let read = get(&mut admin(&server).await, "/v1/policy/read/copy").await;
    assert_eq!(read.json()["allow"], json!({"/v1/key/create/a*": {}}));

    let quoted = format!("'{}'", one.identity);
    assert_eq!(kes(&["identity", "rm", "-k", &quoted]), done);
    let refusal = |message: &str| (Some(1), String::new(), format!("Error: {message}\n"));
    let whose = format!("1 identity: {}", other.identity);

    // On a terminal, removing an assigned policy is refused: the user may not know that identities depend on it.
    let mut by_hand = run.command(&["policy", "rm", "-k", "late"]);
    by_hand
        .env("MINIO_KES_SERVER", format!("127.0.0.1:{}", server.port))
        .env("MINIO_KES_API_KEY", api_key("admin"));
    let mut terminal = Terminal::spawn(&mut by_hand);
    let status = terminal.child.wait().expect("an end");
    let screen = terminal.finish();
    assert_eq!(status.code(), Some(1), "{screen}");
    assert!(
        screen.contains(&format!("policy 'late' is in use by {whose}")),
        "{screen}"
    );
    assert_eq!(create(&mut client, "a2").await, 200, "nothing has changed");

    assert_eq!(kes(&["policy", "rm", "-kf", "late", "copy"]), done);
    assert_eq!(create(&mut client, "a3").await, 403);
    let record = format!("policy 'late' deleted, and unassigned from {whose}");
    wait_for(&record, WAIT_TIMEOUT, || {
        server.stdout().contains(&record).then_some(())
    });

    assert_eq!(
        kes(&["policy", "rm", "-k", "late"]),
        refusal("failed to remove policy \"late\": policy does not exist")
    );
    assert_eq!(
        kes(&["identity", "rm", "-k", &other.identity]),
        refusal(&format!(
            "failed to remove identity \"{}\": identity does not exist",
            other.identity
        ))
    );

    run.write("wrong.json", r#"{"allow": [], "denny": []}"#);
    assert_eq!(
        kes(&["policy", "create", "-k", "late", "wrong.json"]),
        refusal("failed to read policy from \"wrong.json\": unknown member \"denny\"")
    );
}

/// A server without a cluster has no routes for changing policies or identities.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policy_changes_require_a_cluster() {
    let plain = Server::with_recorded_config("http.yml");
    let mut connection = admin(&plain).await;
    for request in [
        write_policy_request("late", "{}"),
        assign("late", "ab"),
        delete_policy("late"),
        delete_identity("ab"),
        Request::new("POST", "/v1/policy/write"),
    ] {
        let answer = send(&mut connection, &request).await;
        assert_eq!(
            (answer.status, answer.text().as_str()),
            (404, "404 page not found\n")
        );
    }
    let paths = [
        "/v1/policy/write/",
        "/v1/policy/assign/",
        "/v1/policy/delete/",
        "/v1/identity/delete/",
    ];
    let routes = get(&mut connection, "/v1/api").await.text();
    assert!(!paths.iter().any(|path| routes.contains(path)), "{routes}");

    for command in [
        ["policy", "rm", "-k", "late"],
        ["identity", "rm", "-k", "ab"],
        ["cluster", "remove", "-k", "n1"],
    ] {
        let output = plain.run.kes(plain.port, &api_key("admin"), &command);
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert!(stderr.starts_with("Error: "), "{stderr}");
        let reason = "requires a server that is part of a cluster";
        assert!(stderr.contains(reason), "{stderr}");
    }

    let run = TestDirectory::new();
    let server = Server::with_config(&run, "server.yml", &single_node_config(&run));
    let routes = get(&mut admin(&server).await, "/v1/api").await.text();
    assert!(paths.iter().all(|path| routes.contains(path)), "{routes}");
}

/// With an external keystore, clients from the configuration are served without a quorum, but not by a removed node.
/// Permissions stored in the cluster expire, because they may have been revoked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_permissions_expire_on_a_removed_or_isolated_node() {
    let mut cluster = Cluster::prepare(3);
    cluster.add_cluster_setting("stale_reads: 2s");
    cluster.share_directory();
    cluster.start_all();
    cluster.until_all_ready().await;
    cluster.nodes[0].until_key_exists("predefined-key").await;
    let (assigned, stranger) = (UnconfiguredClient::new(), UnconfiguredClient::new());
    let mut client = cluster.nodes[0].dial().connect().await.expect("connect");
    let rules = json!({ "allow": ["/v1/key/describe/*"] });
    assert_succeeded(&send(&mut client, &write_policy_request("app", rules)).await);
    assert_succeeded(&send(&mut client, &assign("app", &assigned.identity)).await);

    let removed = cluster.nodes[0].kes(&["cluster", "remove", "-k", "node3"]);
    assert!(removed.status.success(), "{removed:?}");
    for (node, ready) in [(2, 503), (0, 200)] {
        if node == 0 {
            cluster.nodes[1].kill();
        }
        let port = cluster.nodes[node].port;
        let admin = ClientSettings::named(port, "admin");

        let wait = Wait::up_to(WAIT_TIMEOUT);
        loop {
            let status = assigned.describe(port).await;
            let is_ready = admin.get("/v1/ready").await.expect("an answer").status;
            if (status, is_ready) == (503, ready) {
                break;
            }
            assert!([404, 503].contains(&status), "{status}");
            wait.retry(format!("{node}: {status}, {is_ready}")).await;
        }

        assert_eq!(stranger.describe(port).await, 503);
        let described = admin.get("/v1/key/describe/predefined-key").await;
        assert_eq!(described.expect("an answer").status, ready);
    }
}
