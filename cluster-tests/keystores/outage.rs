//! Tests `kes server` during and after a keystore outage: what it serves, for how long, and what it reports.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::harness::clients::certs::api_key;
use crate::harness::clients::load::BackgroundClient;
use crate::harness::clients::requests::metric;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::{Server, TestDirectory, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};

/// How long the server is configured to serve cached keys without its keystore.
const OFFLINE: Duration = Duration::from_secs(25);

fn config() -> String {
    recorded_config("http.yml")
        .replace("any: 5m0s", "any: 2s")
        .replace("unused: 20s", "unused: 4s")
        .replace("offline: 0s", "offline: 25s")
}

async fn status(admin: &ClientSettings) -> Value {
    let answer = admin.get("/v1/status").await.expect("status");
    assert_eq!(answer.status, 200);
    answer.json()
}

async fn until_status(admin: &ClientSettings, what: &str, is_so: impl Fn(&Value) -> bool) -> Value {
    let wait = Wait::up_to(WAIT_TIMEOUT);
    loop {
        let status = status(admin).await;
        if is_so(&status) {
            return status;
        }

        wait.retry(format!("{what} is not so: {status}")).await;
    }
}

fn generate(key: &str) -> Request {
    Request::new("PUT", &format!("/v1/key/generate/{key}")).body("{}")
}

/// Waits until `line` is in the error log.
fn until_error_logged(server: &Server, line: &str) {
    wait_for(line, WAIT_TIMEOUT, || {
        server.stderr().contains(line).then_some(())
    });
}

async fn status_code(admin: &ClientSettings, request: &Request) -> u16 {
    admin.request(request).await.expect("an answer").status
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_keystore_outage_is_reported_and_cached_keys_serve_for_the_configured_time() {
    let run = TestDirectory::new();
    let server = Server::with_config(&run, "server.yml", &config());
    let admin = ClientSettings::named(server.port, "admin");
    let (known, cold) = (generate("predefined-key"), generate("cold"));
    assert_eq!(
        status_code(&admin, &Request::new("PUT", "/v1/key/create/cold")).await,
        200
    );
    assert_eq!(status_code(&admin, &known).await, 200);
    let before = status(&admin).await;
    assert_eq!(before["keystore"]["state"], "ok", "{before}");
    assert_eq!(before["keystore"]["kind"], "Filesystem", "{before}");
    assert!(before["cache"]["offline_since"].is_null(), "{before}");

    let witness = BackgroundClient::start(admin.clone(), known.clone());
    std::fs::rename(run.path("hkeys"), run.path("away")).expect("rename");
    let taken = Instant::now();
    let wait = Wait::up_to(OFFLINE + WAIT_TIMEOUT);
    let away = until_status(&admin, "offline", |status| {
        !status["cache"]["offline_since"].is_null()
    })
    .await;
    assert_eq!(away["keystore"]["state"], "unreachable", "{away}");
    assert_eq!(away["keystore_unreachable"], true, "{away}");
    assert_eq!(away["phase"], "keystore unreachable", "{away}");
    for member in ["since", "error", "last_success"] {
        assert!(away["keystore"][member].is_string(), "{member}: {away}");
    }
    assert!(away["cache"]["offline_until"].is_string(), "{away}");
    assert_eq!(metric(&admin, "kes_keystore_up").await, 0.0);
    assert_eq!(metric(&admin, "kes_cache_offline").await, 1.0);
    assert!(metric(&admin, "kes_cache_offline_left_seconds").await > 0.0);
    let shown = run.kes(server.port, &api_key("admin"), &["status", "-k"]);
    let shown = String::from_utf8_lossy(&shown.stdout).into_owned();
    for part in ["Keystore unreachable", "Filesystem: ", "kept until"] {
        assert!(shown.contains(part), "{part}: {shown}");
    }

    // Many requests for an uncached key fail without flooding the log.
    let mut connection = admin.connect().await.expect("connect");
    for _ in 0..200 {
        let answer = connection.exchange(&cold).await.expect("an answer");
        assert!(answer.status >= 500, "{}", answer.text());
    }
    let served = witness.finish().await;
    assert_eq!(served.failures, Vec::<String>::new(), "{served:?}");
    while status_code(&admin, &known).await == 200 {
        wait.retry("served for ever").await;
    }

    assert!(taken.elapsed() >= OFFLINE, "{:?}", taken.elapsed());
    assert_eq!(status(&admin).await["cache"]["keys"], 0);
    until_error_logged(
        &server,
        "further requests failed because of keystore errors",
    );
    let lines = server.stderr();
    let told = lines.matches("level=ERROR").count();
    assert!((1..10).contains(&told), "{told} lines:\n{lines}");

    std::fs::rename(run.path("away"), run.path("hkeys")).expect("rename");
    let back = Instant::now();
    let wait = Wait::up_to(WAIT_TIMEOUT);
    while status_code(&admin, &known).await != 200 || status_code(&admin, &cold).await != 200 {
        wait.assert_time_left("not served again");
    }

    let well = until_status(&admin, "online", |status| {
        status["keystore"]["state"] == "ok" && status["cache"]["offline_since"].is_null()
    })
    .await;
    assert!(well["keystore_unreachable"].is_null(), "{well}");
    assert!(
        back.elapsed() < Duration::from_secs(9),
        "only a probe noticed"
    );
    assert_eq!(metric(&admin, "kes_cache_offline").await, 0.0);
    until_error_logged(&server, "keystore is online again");
}

/// Counts fetches with the server's own metric. `keys::cache::handle::tests` counts them at the keystore.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_requests_for_a_cold_key_cause_one_fetch() {
    const FETCHES: &str = "kes_keystore_fetches";
    let config = recorded_config("http.yml").replace("unused: 20s", "unused: 10m");
    let server = Server::with_config(&TestDirectory::new(), "server.yml", &config);
    let admin = ClientSettings::named(server.port, "admin");
    let before = metric(&admin, FETCHES).await;
    let mut clients = tokio::task::JoinSet::new();
    for _ in 0..50 {
        let admin = admin.clone();
        clients.spawn(async move {
            let mut connection = admin.connect().await.expect("connect");
            for _ in 0..20 {
                let answer = connection.exchange(&generate("predefined-key")).await;
                assert_eq!(answer.expect("an answer").status, 200);
            }
        });
    }
    clients.join_all().await;
    assert_eq!(metric(&admin, FETCHES).await - before, 1.0);
    assert_eq!(metric(&admin, "kes_cache_keys").await, 1.0);
    assert!(metric(&admin, "kes_cache_hits").await >= 900.0);
}
