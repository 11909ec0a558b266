//! Tests SIGHUP under load: a valid configuration takes effect, a fully or partly invalid one changes nothing, and no
//! request fails.

use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::path::Path;

use rustix::process::Signal;
use tokio::time::Instant;

use crate::harness::clients::certs::{api_key, expired_server_pem, identity, server_pem};
use crate::harness::clients::load::{BLOCKED_THRESHOLD, BackgroundClient};
use crate::harness::clients::requests::status_as;
use crate::harness::cluster::Cluster;
use crate::harness::http::{ChunkedLineBuffer, ClientSettings, Connection, Request};
use crate::harness::inspection::audit_log::AUDIT;
use crate::harness::server::reload::reload_refused;
use crate::harness::server::single_node::single_node_config;
use crate::harness::server::{Server, TestDirectory, free_port, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

/// Returns `config` with a policy that lets the identity `unknown` read the status.
fn with_unknown_allowed(config: &str) -> String {
    let policy = format!(
        "policy:\n  newcomer:\n    allow: [ /v1/status ]\n    identities: [ {} ]\n",
        identity("unknown")
    );
    config.replace("policy:\n", &policy)
}

/// Polls `/v1/status` as the client `name` until the status code is `wanted`.
async fn wait_for_status(server: &Server, name: &str, wanted: u16) {
    let wait = Wait::up_to(WAIT_TIMEOUT);
    while status_as(server, name).await != wanted {
        wait.retry(format!("{name} never got {wanted}:\n{}", server.stderr()))
            .await;
    }
}

fn load(server: &Server) -> Vec<BackgroundClient> {
    (0..4)
        .map(|number| {
            let request = match number % 2 {
                0 => Request::new("PUT", "/v1/key/generate/predefined-key").body("{}"),
                _ => Request::new("GET", "/v1/key/describe/predefined-key"),
            };
            BackgroundClient::start(ClientSettings::named(server.port, "admin"), request)
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_fully_valid_configurations_are_applied_under_load() {
    let run = TestDirectory::new();
    let config = recorded_config("http.yml");
    let server = Server::with_config(&run, "server.yml", config);
    let rewrite = |text: &str| run.write("server.yml", run.fill_placeholders(text, server.port));
    let describe = ClientSettings::named(server.port, "admin");
    let created_at = || async {
        describe
            .get("/v1/policy/describe/my-app")
            .await
            .expect("policy")
            .json()["created_at"]
            .clone()
    };
    let created_before = created_at().await;
    assert_eq!(status_as(&server, "unknown").await, 403);
    let load = load(&server);

    // Invalid: not even valid YAML.
    rewrite("version: v1\naddress: [");
    reload_refused(&server);
    assert_eq!(status_as(&server, "unknown").await, 403);
    assert_eq!(status_as(&server, "app").await, 200);

    // Partly invalid: a valid new policy, but one identity is in two policies.
    let twice = with_unknown_allowed(config).replace(&identity("ops"), &identity("app"));
    rewrite(&twice);
    let refusal = reload_refused(&server);
    assert!(refusal.contains("already has a policy"), "{refusal}");
    assert_eq!(
        status_as(&server, "unknown").await,
        403,
        "half of a bad file took effect"
    );

    // Partly invalid: a valid new policy, but the certificate doesn't match the key.
    rewrite(&with_unknown_allowed(config).replace("{RUN}/server.key", "{RUN}/admin.key"));
    reload_refused(&server);
    assert_eq!(
        status_as(&server, "unknown").await,
        403,
        "half of a bad file took effect"
    );

    // Partly invalid: a valid new policy, but the keystore can't be opened.
    run.write("a-file", "x");
    rewrite(&with_unknown_allowed(config).replace("{RUN}/hkeys", "{RUN}/a-file"));
    reload_refused(&server);
    assert_eq!(
        status_as(&server, "unknown").await,
        403,
        "half of a bad file took effect"
    );

    // Load a valid change, and then revert it.
    rewrite(&with_unknown_allowed(config));
    server.signal(Signal::HUP);
    wait_for_status(&server, "unknown", 200).await;
    rewrite(config);
    server.signal(Signal::HUP);
    wait_for_status(&server, "unknown", 403).await;
    assert_eq!(
        created_at().await,
        created_before,
        "reload must keep the start time"
    );

    for witness in load {
        witness
            .assert_served("load during reloads", BLOCKED_THRESHOLD)
            .await;
    }
}

/// Returns the certificate that the server presented on `connection`.
fn peer_certificate(connection: &Connection) -> Vec<u8> {
    connection
        .stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(|list| list.first())
        .map(|first| first.to_vec())
        .expect("certificate")
}

/// A reload never replaces a valid certificate with an expired one, which clients would reject. It does replace an
/// expired certificate with a valid one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expired_server_certificate_replaces_no_valid_one() {
    let run = TestDirectory::new();
    let config = recorded_config("http.yml");
    let put = |(certificate, key): (String, String)| {
        run.write("server.crt", certificate);
        run.write("server.key", key);
    };
    put(expired_server_pem());
    let server = Server::with_config(&run, "server.yml", config);
    let shown = async || {
        let connection = ClientSettings::named(server.port, "admin").connect().await;
        peer_certificate(&connection.expect("connect"))
    };
    let first = shown().await;
    put(expired_server_pem());
    server.reload();
    let second = shown().await;
    assert!(second != first, "no worse than the other");
    put(server_pem());
    server.reload();
    let valid = shown().await;
    assert!(valid != second, "a valid one is taken");

    put(expired_server_pem());
    run.write(
        "server.yml",
        run.fill_placeholders(&with_unknown_allowed(config), server.port),
    );
    let refusal = reload_refused(&server);
    let reason =
        "the new TLS certificate is valid only from 2020-01-01T00:00:00Z to 2021-01-01T00:00:00Z";
    assert!(refusal.contains(reason), "{refusal}");
    assert!(shown().await == valid, "the old one stays");
    assert_eq!(status_as(&server, "unknown").await, 403, "and all the rest");
}

/// If stdout or stderr is blocked, only the server's own messages wait. Requests, reloads and shutdown continue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blocked_console_does_not_block_the_server() {
    for console in ["1", "2"] {
        let run = TestDirectory::new();
        let _unread = full_pipe(&run.path("console"));
        let (config, port) = (recorded_config("http.yml"), free_port());
        run.write("server.yml", run.fill_placeholders(config, port));
        let address = format!("127.0.0.1:{port}");
        let args = ["server", "--config", "server.yml", "--addr", &address].map(str::to_owned);
        // Print the startup message that the harness waits for, because the server may be unable to.
        let first = format!("echo up and running; exec {console}<>console");
        let command = run.shell_command(&first, &args);
        let mut server = Server::try_command(&run, port, command).expect("a server");
        let changed = with_unknown_allowed(config);
        for (config, status) in [(&*changed, 200), (config, 403), (&*changed, 200)] {
            run.write("server.yml", run.fill_placeholders(config, port));
            server.signal(Signal::HUP);
            wait_for_status(&server, "unknown", status).await;
        }
        server.signal(Signal::TERM);
        let status = server.wait_for_exit(WAIT_TIMEOUT);
        assert_eq!(status.code(), Some(0), "console {console}: {status:?}");
    }
}

/// Creates a named pipe at `path` and fills it. It stays full while the returned file is open.
fn full_pipe(path: &Path) -> File {
    use rustix::fs::{CWD, FileType, Mode, OFlags, mknodat, open};
    let mode = Mode::from_raw_mode(0o600);
    mknodat(CWD, path, FileType::Fifo, mode, 0).expect("a pipe");
    let pipe = open(path, OFlags::RDWR | OFlags::NONBLOCK, Mode::empty());
    let mut pipe = File::from(pipe.expect("the pipe"));
    let full = loop {
        if let Err(error) = pipe.write_all(&[b'.'; 4096]) {
            break error;
        }
    };
    assert_eq!(full.kind(), ErrorKind::WouldBlock);
    pipe
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_server_certificate_is_used_for_new_connections_only() {
    let run = TestDirectory::new();
    let server = Server::with_config(&run, "server.yml", recorded_config("http.yml"));
    let dial = ClientSettings::named(server.port, "admin");
    let mut old = dial.connect().await.expect("connect");
    let before = peer_certificate(&old);
    let (certificate, key) = server_pem();
    run.write("server.crt", certificate);
    run.write("server.key", key);
    server.signal(Signal::HUP);

    let wait = Wait::up_to(WAIT_TIMEOUT);
    while peer_certificate(&dial.connect().await.expect("connect")) == before {
        wait.retry("the old certificate is still served").await;
    }

    let answer = old
        .exchange(&Request::new("GET", "/v1/status"))
        .await
        .expect("old connection");
    assert_eq!(answer.status, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_subscribers_stay_and_missing_predefined_keys_are_created() {
    let run = TestDirectory::new();
    let config = recorded_config("http.yml");
    let server = Server::with_config(&run, "server.yml", config);
    let dial = ClientSettings::named(server.port, "admin");
    let mut stream = dial.connect().await.expect("connect");
    stream
        .send(b"GET /v1/log/audit HTTP/1.1\r\nHost: x\r\n\r\n")
        .await;
    let head = stream
        .read_head(Instant::now() + WAIT_TIMEOUT)
        .await
        .expect("head");
    assert_eq!(head.status, 200);

    let more = config.replace(
        "- name: predefined-key",
        "- name: predefined-key\n  - name: late",
    );
    run.write("server.yml", run.fill_placeholders(&more, server.port));
    server.signal(Signal::HUP);

    let wait = Wait::up_to(WAIT_TIMEOUT);
    while dial
        .get("/v1/key/describe/late")
        .await
        .expect("describe")
        .status
        != 200
    {
        wait.retry("the new predefined key was not created").await;
    }

    let create = Request::new("PUT", "/v1/key/create/after-reload");
    assert_eq!(dial.request(&create).await.expect("create").status, 200);
    let mut lines = ChunkedLineBuffer::default();
    let line = stream
        .next_line(&mut lines, Instant::now() + WAIT_TIMEOUT)
        .await
        .expect("event");
    assert!(line.contains("/v1/key/create/after-reload"), "{line}");
}

/// A reload doesn't apply changes to the `cluster` section, and logs that they need a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_that_need_a_restart_are_logged() {
    const RESTART_WARNING: &str = "changes to 'cluster'";
    let mut cluster = Cluster::prepare(1);
    cluster.add_cluster_setting("stale_reads: 4m");
    cluster.start_all();
    let node = &mut cluster.nodes[0];
    node.until_ready().await;
    node.reload();
    assert!(!node.server().stderr().contains(RESTART_WARNING));
    node.replace_in_config("stale_reads: 4m", "stale_reads: 6m");
    node.reload();
    node.server().until_logged(&[RESTART_WARNING]);
}

/// The new port opens only at the next start, so the clients without a certificate still need the main port.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_address_of_an_api_leaves_its_clients_at_the_main_port() {
    let run = TestDirectory::new();
    let config = format!(
        "{}\ntransit:\n  enabled: true\n",
        recorded_config("http.yml")
    );
    let server = Server::with_config(&run, "server.yml", &config);
    let moved = format!("{config}  address: 127.0.0.1:{}\n", free_port());
    run.write("server.yml", run.fill_placeholders(&moved, server.port));
    let request = Request::new("GET", "/v1/transit/keys/predefined-key")
        .header("X-Vault-Token", &api_key("admin"));
    for _ in 0..2 {
        server.reload();
        let response = ClientSettings::anonymous(server.port)
            .request(&request)
            .await;
        assert_eq!(response.expect("a response").status, 200);
    }
}

#[test]
fn unchanged_relative_paths_are_not_reported_as_changes() {
    let run = TestDirectory::new();
    let config = format!("{}{AUDIT}", single_node_config(&run))
        .replace("{RUN}/data", "data")
        .replace("{RUN}/audit.jsonl", "audit.jsonl");
    let server = Server::with_config(&run, "server.yml", &config);
    server.reload();
    // The warnings of the first reload are written before the second one begins.
    server.reload();
    assert!(
        !server.stderr().contains("require a restart"),
        "{}",
        server.stderr()
    );
}
