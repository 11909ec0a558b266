//! Tests `kes server` with OpenBao as its keystore: sealed, killed, paused, with short-lived tokens, and with wrong
//! settings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keswick_test_services::bao::Bao;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::harness::clients::load::BackgroundClient;
use crate::harness::http::{ClientSettings, Request, Response};
use crate::harness::server::documented::keystore_block;
use crate::harness::server::startup::{check_config, startup_error};
use crate::harness::server::{Server, TestDirectory, free_port, output_within, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, pace, wait_for};

/// Time within which requests must be served again after the keystore returns.
pub(super) const RECOVERY: Duration = Duration::from_secs(20);

/// Returns the first code block in `language` from the documentation section on Vault.
pub(super) fn documented_block(language: &str) -> &'static str {
    keystore_block("HashiCorp Vault", language)
}

/// Returns the documented keystore settings, filled in with the address of `bao` and a role.
pub(super) fn documented_store(bao: &Bao, (id, secret): &(String, String)) -> String {
    documented_block("yaml")
        .replace("https://vault.example.org:8200", &bao.url())
        .replace("${VAULT_ROLE_ID}", id)
        .replace("${VAULT_SECRET_ID}", secret)
}

/// Returns `policy` with a limit of two names for each page of a listing.
pub(super) fn with_pagination_limit(policy: &str) -> String {
    policy.replace("] }", "]\n pagination_limit = 2 }")
}

/// Returns a new key in the form in which a server stores it.
pub(super) fn new_stored_key() -> String {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    let secret = format!("{:032}", COUNT.fetch_add(1, Ordering::Relaxed));

    // The encryption key and the HMAC key are the protobuf fields 1 and 2. Each has a secret and an algorithm.
    let field = |tag: u8| [&[tag, 0x24, 0x0a, 0x20], secret.as_bytes(), &[0x10, 0x01]].concat();
    STANDARD.encode([field(0x0a), field(0x12)].concat())
}

/// Returns the standard test configuration with `store` as its keystore.
pub(super) fn config(store: &str) -> String {
    let usual = recorded_config("http.yml");
    let (before, _) = usual.split_once("keystore:").expect("a keystore");
    format!("{before}{store}")
}

/// Sets up OpenBao as documented, with the settings `role`.
pub(super) fn set_up(role: &Value) -> (Arc<TestDirectory>, Bao, String) {
    let run = TestDirectory::new();
    let bao = Bao::start(&run);
    bao.mount("kv", "2");
    let role = bao.app_role(documented_block("hcl"), role);
    let config = config(&documented_store(&bao, &role));
    (run, bao, config)
}

pub(super) fn usual_role() -> Value {
    json!({ "token_policies": "kes", "token_ttl": "20m" })
}

fn short_lived_token_role() -> Value {
    json!({ "token_policies": "kes", "token_ttl": "3s", "token_max_ttl": "10s" })
}

pub(super) async fn send_request(server: &Server, method: &str, path: &str) -> Response {
    let request = match method {
        "GET" | "DELETE" => Request::new(method, path),
        _ => Request::new(method, path).body("{}"),
    };
    ClientSettings::named(server.port, "admin")
        .request(&request)
        .await
        .expect("an answer")
}

pub(super) async fn create(server: &Server, name: &str) {
    let answer = send_request(server, "PUT", &format!("/v1/key/create/{name}")).await;
    assert_eq!(answer.status, 200, "{name}: {}", answer.text());
}

/// Creates the key `hot` and makes the server cache it. Call `witness` right afterwards: an unused key leaves the cache
/// after 10 s.
pub(super) async fn create_cached_key(server: &Server) {
    create(server, "hot").await;
    let answer = send_request(server, "PUT", "/v1/key/generate/hot").await;
    assert_eq!(answer.status, 200, "{}", answer.text());
}

pub(super) fn witness(server: &Server, name: &str) -> BackgroundClient {
    let request = Request::new("PUT", &format!("/v1/key/generate/{name}")).body("{}");
    BackgroundClient::start(ClientSettings::named(server.port, "admin"), request)
}

/// Creates keys that no server has cached, and returns their names.
pub(super) async fn create_uncached_keys(server: &Server, count: usize) -> Vec<String> {
    let names: Vec<String> = (0..count).map(|number| format!("cold-{number}")).collect();
    for name in &names {
        create(server, name).await;
    }
    names
}

/// Requests uncached keys for `time` while the keystore is down. Each request must fail with a server error, never
/// with 404.
async fn assert_no_key_reported_missing(server: &Server, names: &[String], time: Duration) {
    let began = Instant::now();
    let mut seen = BTreeMap::<u16, usize>::new();
    while began.elapsed() < time {
        for name in names {
            let answer = send_request(server, "PUT", &format!("/v1/key/generate/{name}")).await;
            *seen.entry(answer.status).or_default() += 1;
            pace(Duration::from_millis(50)).await;
        }
        let created = send_request(server, "PUT", "/v1/key/create/new").await;
        assert!(
            created.status >= 500,
            "{}: {}",
            created.status,
            created.text()
        );
        let listed = send_request(server, "GET", "/v1/key/list/*").await;
        assert!(listed.status >= 500, "{}: {}", listed.status, listed.text());
    }
    assert!(
        seen.keys().all(|status| [502, 503].contains(status)),
        "{seen:?}"
    );
}

/// Asserts that all keys in `names` are served within `limit`.
pub(super) async fn assert_recovers(server: &Server, names: &[String], limit: Duration) {
    let began = Instant::now();
    let wait = Wait::up_to(limit).every(Duration::from_millis(20));
    for name in names {
        loop {
            let answer = send_request(server, "PUT", &format!("/v1/key/generate/{name}")).await;
            if answer.status == 200 {
                break;
            }
            assert_ne!(answer.status, 404, "{name}");
            wait.retry(format!("{name}: {}", answer.text())).await;
        }
    }
    eprintln!("served again after {:?}", began.elapsed());
    assert!(began.elapsed() < limit, "{:?}", began.elapsed());
}

/// Returns a duration of `usual` seconds, unless the environment variable `variable` overrides it.
fn seconds(variable: &str, usual: u64) -> Duration {
    let asked = std::env::var(variable)
        .ok()
        .and_then(|text| text.parse().ok());
    Duration::from_secs(asked.unwrap_or(usual))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn timed_the_server_recovers_after_openbao_is_sealed() {
    let (run, bao, config) = set_up(&short_lived_token_role());
    let server = Server::with_config(&run, "server.yml", &config);
    let cold = create_uncached_keys(&server, 40).await;
    create_cached_key(&server).await;
    let hot = witness(&server, "hot");
    bao.seal();
    let sealed = seconds("KES_TEST_SEALED_SECONDS", 8);
    assert_no_key_reported_missing(&server, &cold[..4], sealed).await;
    bao.unseal();
    assert_recovers(&server, &cold, RECOVERY).await;
    hot.assert_served("cached while sealed", Duration::from_secs(2))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn timed_the_server_recovers_after_openbao_is_killed() {
    let (run, mut bao, config) = set_up(&usual_role());
    let server = Server::with_config(&run, "server.yml", &config);
    let cold = create_uncached_keys(&server, 40).await;
    create_cached_key(&server).await;
    let hot = witness(&server, "hot");
    bao.kill();
    assert_no_key_reported_missing(&server, &cold[..4], Duration::from_secs(4)).await;
    bao.launch();
    bao.unseal();
    assert_recovers(&server, &cold, RECOVERY).await;
    hot.assert_served("cached while it was away", Duration::from_secs(2))
        .await;
}

/// A stopped OpenBao still accepts connections but never responds, like a half-open connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn timed_the_server_recovers_after_openbao_is_paused() {
    let (run, bao, config) = set_up(&usual_role());
    let server = Server::with_config(&run, "server.yml", &config);
    let cold = create_uncached_keys(&server, 40).await;
    create_cached_key(&server).await;
    let hot = witness(&server, "hot");
    bao.signal(Signal::STOP);
    let waiting = send_request(&server, "PUT", "/v1/key/generate/cold-0").await;
    assert!([502, 503].contains(&waiting.status), "{}", waiting.text());
    bao.signal(Signal::CONT);
    assert_recovers(&server, &cold, RECOVERY).await;
    hot.assert_served("cached while it was stopped", Duration::from_secs(2))
        .await;
}

/// Clients continuously create, use and delete keys, so that requests keep reaching OpenBao.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn tokens_that_live_3_seconds_fail_no_request() {
    let (run, bao, config) = set_up(&short_lived_token_role());
    let server = Server::with_config(&run, "server.yml", &config);

    let (stop, served) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicUsize::new(0)),
    );
    let mut clients = tokio::task::JoinSet::new();
    for client in 0..4 {
        let (stop, served) = (Arc::clone(&stop), Arc::clone(&served));
        let dial = ClientSettings::named(server.port, "admin");
        clients.spawn(async move {
            let mut failures = Vec::new();
            for number in 0_u64.. {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                let name = format!("key-{client}-{number}");
                for (method, verb) in [("PUT", "create"), ("PUT", "generate"), ("DELETE", "delete")]
                {
                    let request = Request::new(method, &format!("/v1/key/{verb}/{name}"));
                    let request = if method == "PUT" {
                        request.body("{}")
                    } else {
                        request
                    };
                    match dial.request(&request).await {
                        Ok(answer) if answer.status == 200 => {
                            served.fetch_add(1, Ordering::Relaxed);
                        }
                        Ok(answer) => {
                            failures.push(format!("{verb}: {} {}", answer.status, answer.text()));
                        }
                        Err(end) => failures.push(format!("{verb}: {end}")),
                    }
                }
                pace(Duration::from_millis(10)).await;
            }
            failures
        });
    }

    pace(seconds("KES_TEST_TOKEN_SECONDS", 15)).await;
    wait_for("100 served requests", WAIT_TIMEOUT, || {
        (served.load(Ordering::Relaxed) > 100).then_some(())
    });
    stop.store(true, Ordering::Relaxed);

    let failures = clients.join_all().await.concat();
    let served = served.load(Ordering::Relaxed);
    eprintln!("{served} requests served, {} failed", failures.len());
    assert!(failures.is_empty(), "{failures:?}");
    drop(bao);
}

/// The server revokes its token on a reload and on shutdown.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn tokens_are_revoked_on_reload_and_shutdown() {
    let (run, bao, config) = set_up(&usual_role());
    let tokens = || {
        let listed = bao.root_request("GET", "auth/token/accessors?list=true", &json!(null));
        let listed = listed["data"]["keys"].as_array().expect("accessors");
        listed
            .iter()
            .map(|accessor| accessor.to_string())
            .collect::<BTreeSet<_>>()
    };
    let before = tokens();
    let mut server = Server::with_config(&run, "server.yml", &config);
    let first = tokens();
    assert_eq!(first.len(), before.len() + 1);
    server.reload();
    wait_for("the old token to be revoked", WAIT_TIMEOUT, || {
        let now = tokens();
        (now.len() == first.len() && now != first).then_some(())
    });
    create(&server, "key").await;
    server.signal(Signal::TERM);
    assert!(server.wait_for_exit(WAIT_TIMEOUT).success());
    assert_eq!(tokens(), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn stored_keys_are_compatible_with_minio_kes() {
    let (run, bao, config) = set_up(&usual_role());
    let vectors = include_str!("../../src/crypto/testdata/stored_keys.json");
    let vectors: Vec<Value> = serde_json::from_str(vectors).expect("vectors");
    let server = Server::with_config(&run, "server.yml", &config);

    let mut valid = 0;
    for (number, vector) in vectors.iter().enumerate() {
        let stored = vector["file_base64"].as_str().expect("base64");
        let Ok(text) = String::from_utf8(crate::harness::clients::certs::decode_base64(stored))
        else {
            continue;
        };

        let name = format!("vector-{number}");
        bao.put(
            &format!("kv/data/kes/{name}"),
            &json!({ "data": { &name: text } }),
        );

        let described = send_request(&server, "GET", &format!("/v1/key/describe/{name}")).await;
        if vector["ok"] != true {
            assert_eq!(described.status, 502, "{name}: {}", described.text());
            continue;
        }

        valid += 1;
        assert_eq!(described.status, 200, "{name}: {}", described.text());
        assert_eq!(described.json()["algorithm"], vector["cipher"], "{name}");

        let generated = send_request(&server, "PUT", &format!("/v1/key/generate/{name}"))
            .await
            .json();
        let body = json!({ "ciphertext": generated["ciphertext"] }).to_string();
        let decrypt = Request::new("PUT", &format!("/v1/key/decrypt/{name}")).body(body);
        let decrypted = ClientSettings::named(server.port, "admin")
            .request(&decrypt)
            .await
            .expect("answer");
        assert_eq!(
            decrypted.json()["plaintext"],
            generated["plaintext"],
            "{name}"
        );
    }
    assert!(valid > 5, "{valid} keys");

    create(&server, "own").await;
    let stored = bao.root_request("GET", "kv/data/kes/own?version=1", &json!(null));
    let fields = stored["data"]["data"].as_object().expect("an entry");
    assert_eq!(fields.keys().collect::<Vec<_>>(), ["own"]);
    let text = fields["own"].as_str().expect("a text");
    assert!(
        text.starts_with("CiQKI") && (200..=208).contains(&text.len()),
        "{text}"
    );

    let listed = send_request(&server, "GET", "/v1/key/list/*").await.json();
    let names = listed["names"].as_array().expect("names").len();
    assert_eq!(
        names,
        fields.len() + 1 + vectors_stored(&bao),
        "predefined-key, own and the vectors"
    );

    let removed = send_request(&server, "DELETE", "/v1/key/delete/own").await;
    assert_eq!(removed.status, 200);
    assert_eq!(
        send_request(&server, "PUT", "/v1/key/generate/own")
            .await
            .status,
        404
    );
}

fn vectors_stored(bao: &Bao) -> usize {
    let listed = bao.root_request("GET", "kv/metadata/kes?list=true", &json!(null));
    let keys = listed["data"]["keys"].as_array().expect("names");
    let of_vectors = |key: &&Value| key.as_str().is_some_and(|key| key.starts_with("vector-"));
    keys.iter().filter(of_vectors).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn kv_version_1_with_transit_works_after_a_rotation() {
    let run = TestDirectory::new();
    let bao = Bao::start(&run);
    bao.mount("kv", "1");
    bao.put("sys/mounts/transit", &json!({ "type": "transit" }));
    bao.put("transit/keys/kes", &json!({}));

    let policy = r#"path "kv/kes/*" { capabilities = ["create", "update", "read", "list", "delete"] }
        path "kv/kes" { capabilities = ["list"] }
        path "transit/encrypt/kes" { capabilities = ["update"] }
        path "transit/decrypt/kes" { capabilities = ["update"] }"#;
    let role = bao.app_role(policy, &usual_role());
    let store = documented_store(&bao, &role).replace("version: v2", "version: v1");

    let server = Server::with_config(&run, "server.yml", &config(&store));
    create(&server, "plain").await;
    drop(server);

    let wrapped = format!("{store}    transit:\n      key: kes\n");
    let server = Server::with_config(&run, "server.yml", &config(&wrapped));
    create(&server, "first").await;
    bao.put("transit/keys/kes/rotate", &json!({}));
    create(&server, "second").await;
    drop(server);

    let server = Server::with_config(&run, "server.yml", &config(&wrapped));
    for (name, start) in [
        ("plain", "CiQKI"),
        ("first", "vault:v1:"),
        ("second", "vault:v2:"),
    ] {
        let stored = bao.root_request("GET", &format!("kv/kes/{name}"), &json!(null));
        let text = stored["data"][name].as_str().expect("a text");
        assert!(text.starts_with(start), "{name}: {text}");
        let answer = send_request(&server, "PUT", &format!("/v1/key/generate/{name}")).await;
        assert_eq!(answer.status, 200, "{name}: {}", answer.text());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn keys_migrate_to_openbao_and_back_unchanged() {
    let (run, _bao, in_vault) = set_up(&usual_role());
    let in_files = recorded_config("http.yml");
    let server = Server::with_config(&run, "files.yml", in_files);
    create(&server, "moved").await;
    let data_key = send_request(&server, "PUT", "/v1/key/generate/moved")
        .await
        .json();
    let ciphertext = json!({ "ciphertext": data_key["ciphertext"] }).to_string();
    drop(server);

    run.write("vault.yml", run.fill_placeholders(&in_vault, free_port()));
    let back = in_files.replace("/hkeys", "/back");
    run.write("back.yml", run.fill_placeholders(&back, free_port()));

    for (from, to) in [("files.yml", "vault.yml"), ("vault.yml", "back.yml")] {
        let mut command = run.command(&["migrate", "--from", from, "--to", to]);
        let output = output_within(&mut command, WAIT_TIMEOUT);
        assert!(output.status.success(), "{from} to {to}: {output:?}");
    }

    for name in ["moved", "predefined-key"] {
        let (first, last) = (
            run.read(&format!("hkeys/{name}")),
            run.read(&format!("back/{name}")),
        );
        assert!(first == last, "{name}");
    }

    let server = Server::with_config(&run, "vault.yml", &in_vault);
    let decrypt = Request::new("PUT", "/v1/key/decrypt/moved").body(ciphertext);
    let decrypted = ClientSettings::named(server.port, "admin")
        .request(&decrypt)
        .await
        .expect("answer");
    assert_eq!(decrypted.json()["plaintext"], data_key["plaintext"]);
}

/// A typo in the prefix selects an empty keystore, in which predefined keys would get new values.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn a_changed_prefix_is_reported_and_replaces_no_keys() {
    let (run, _bao, right) = set_up(&usual_role());
    let wrong = right.replace("prefix: kes", "prefix: kes/typo");
    let server = Server::with_config(&run, "server.yml", &right);
    let expected = "does not have the key 'predefined-key' of the keystore in use";
    run.write("server.yml", run.fill_placeholders(&wrong, server.port));
    server.signal(Signal::HUP);
    wait_for("the refusal", WAIT_TIMEOUT, || {
        server.stderr().contains(expected).then_some(())
    });
    drop(server);
    let server = Server::with_config(&run, "server.yml", &wrong);
    server.until_logged(&[
        "the predefined key 'predefined-key' did not exist and was created",
        "the keystore is new: there were no keys in Hashicorp Vault",
    ]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn timed_wrong_settings_are_reported_at_startup_or_reload() {
    let (run, bao, config) = set_up(&usual_role());
    bao.mount("kv1", "1");

    let cases = [
        (
            config.replace("engine: kv", "engine: kv1"),
            "keystore.vault.engine: 'kv1': secrets engine not found, or",
        ),
        (
            config.replace("engine: kv", "engine: none"),
            "keystore.vault.engine: 'none': secrets engine not found, or",
        ),
        (
            config.replace("version: v2", "version: v1"),
            "keystore.vault.version: the engine 'kv' has version v2, not v1",
        ),
        (
            config.replace("version: v2", "version: v3"),
            "keystore.vault.version: invalid engine API version 'v3'",
        ),
        (
            config.replace("      secret: ", "      secret: x"),
            "keystore.vault.approle: failed to log in: log in: HTTP 400: invalid role or secret ID",
        ),
        (
            config.replace("approle:", "approle:\n      engine: none"),
            "keystore.vault.approle: failed to log in: log in: HTTP 403",
        ),
    ];

    for (wrong, expected) in &cases {
        let said = startup_error(&run, wrong);
        assert!(said.contains(expected), "{said}");
    }

    let server = Server::with_config(&run, "server.yml", &config);
    create(&server, "key").await;
    let load = witness(&server, "key");

    for (wrong, expected) in &cases[..2] {
        run.write("server.yml", run.fill_placeholders(wrong, server.port));
        server.signal(Signal::HUP);
        wait_for("the refusal", Duration::from_secs(20), || {
            server.stderr().contains(expected).then_some(())
        });
    }

    run.write("server.yml", run.fill_placeholders(&config, server.port));
    server.signal(Signal::HUP);
    wait_for("the reload", Duration::from_secs(20), || {
        server
            .stdout()
            .contains("SIGHUP signal completed")
            .then_some(())
    });
    create(&server, "key2").await;
    load.assert_served("during reloads", Duration::from_secs(5))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn the_config_check_reports_missing_permissions() {
    let run = TestDirectory::new();
    let bao = Bao::start(&run);
    bao.mount("kv", "2");

    let policy = documented_block("hcl");
    for (policy, missing) in [
        (policy.to_owned(), ""),
        (
            policy.replace(r#""create", "#, ""),
            "lack 'create' on 'kv/data/kes/",
        ),
        (
            policy.replace(r#", "delete""#, ""),
            "lack 'delete' on 'kv/metadata/kes/",
        ),
        (
            policy.replace(r#""create", "read""#, r#""create""#),
            "failed to read keys",
        ),
    ] {
        let role = bao.app_role(&policy, &usual_role());
        let config = config(&documented_store(&bao, &role));
        run.write("server.yml", run.fill_placeholders(&config, 7373));

        let (code, stdout, stderr) = check_config(&run, "server.yml");
        assert_eq!(code, Some(0), "{stderr}");
        assert!(stdout.starts_with("A server can start"), "{stdout}");
        assert!(stderr.contains(missing), "{policy}: {stderr}");
        assert_eq!(stderr.is_empty(), missing.is_empty(), "{stderr}");
    }

    // The check has created no keys.
    let listed = bao.try_root_request("GET", "kv/metadata/kes?list=true", &json!(null));
    assert!(listed.is_none_or(|(status, _)| status == 404));
}
