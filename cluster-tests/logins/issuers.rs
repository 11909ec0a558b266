//! Tests logins while an issuer rotates its keys, fails, or is the target of many failed logins.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use keswick_test_services::server::{FakeResponse, FakeServer, Fault};
use serde_json::{Value, json};

use super::{ROLE, check, claims, encrypt, log_in, start, token_of};
use crate::harness::clients::certs::api_key;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::{Server, TestDirectory};
use crate::harness::services::issuer::IssuerKey;

/// Starts an issuer that publishes the JSON Web Key in `published`, and a server that uses it.
fn start_with_key_set(
    run: &Arc<TestDirectory>,
    published: &Arc<Mutex<Value>>,
) -> (FakeServer, Server) {
    let published = Arc::clone(published);
    let issuer = FakeServer::start(move |_| {
        FakeResponse::json(200, &json!({"keys": [*published.lock().expect("a key")]}))
    });
    let mount = format!(
        "method: jwt, issuer: 'https://issuer.test', jwks_url: '{}/keys?v=1'",
        issuer.url()
    );
    (issuer, start(run, &mount, ROLE))
}

#[tokio::test]
async fn keys_rotate_and_the_last_good_ones_survive_an_outage_and_a_reload() {
    let [old, new] = ["old", "new"].map(|id| IssuerKey::new(id, "ES256"));
    let (run, published) = (TestDirectory::new(), Arc::new(Mutex::new(old.jwk())));
    let (issuer, server) = start_with_key_set(&run, &published);
    let status = async |key: &IssuerKey| log_in(server.port, &key.sign(&claims())).await.status;
    let token = token_of(&log_in(server.port, &old.sign(&claims())).await);

    *published.lock().expect("a key") = new.jwk();
    assert_eq!((status(&new).await, status(&old).await), (200, 400));

    issuer.inject(&Fault::Reset, 1000);
    server.reload();
    assert_eq!((status(&old).await, status(&new).await), (503, 200));
    assert_eq!(encrypt(server.port, &token).await, 200);

    let problem = "transit.login.ci: the issuer is unavailable";
    let (has_passed, output) = check(&run);
    assert!(has_passed && output.contains(problem), "{output}");
    let diagnosis = run.kes(
        server.port,
        &api_key("admin"),
        &["diagnose", "-k", "--json"],
    );
    assert!(
        String::from_utf8_lossy(&diagnosis.stdout).contains(problem),
        "{diagnosis:?}"
    );

    let request = Request::new("GET", "/v1/metrics").header("Accept", "text/plain");
    let metrics = ClientSettings::named(server.port, "admin")
        .request(&request)
        .await
        .expect("metrics")
        .text();
    for line in [
        r#"kes_logins_total{mount="ci",result="ok"} 3"#,
        r#"kes_logins_total{mount="ci",result="rejected"} 1"#,
        r#"kes_logins_total{mount="ci",result="unavailable"} 1"#,
        r#"kes_login_issuer_up{mount="ci"} 0"#,
    ] {
        assert!(metrics.contains(line), "{line}: {metrics}");
    }
}

#[tokio::test]
async fn a_new_key_with_a_known_id_is_fetched() {
    let [old, new] = ["same"; 2].map(|id| IssuerKey::new(id, "ES256"));
    let published = Arc::new(Mutex::new(old.jwk()));
    let (_issuer, server) = start_with_key_set(&TestDirectory::new(), &published);
    token_of(&log_in(server.port, &old.sign(&claims())).await);
    *published.lock().expect("a key") = new.jwk();
    token_of(&log_in(server.port, &new.sign(&claims())).await);
}

#[tokio::test]
async fn unknown_keys_cause_few_fetches_and_do_not_block_known_ones() {
    let (key, began) = (IssuerKey::new("known", "ES256"), Instant::now());
    let (issuer, server) =
        start_with_key_set(&TestDirectory::new(), &Arc::new(Mutex::new(key.jwk())));
    for number in 0..40 {
        let unknown = IssuerKey::new(&number.to_string(), "ES256").sign(&claims());
        assert!(matches!(
            log_in(server.port, &unknown).await.status,
            400 | 503
        ));
    }
    token_of(&log_in(server.port, &key.sign(&claims())).await);
    let fetches = issuer.count("GET /keys?v=1") as u64;
    assert!(
        (5..=7 + began.elapsed().as_secs() / 4).contains(&fetches),
        "{fetches}"
    );
}

/// The fake gives responses that a real API server gives only with other authenticators, or when it fails.
#[tokio::test]
async fn only_the_review_decides_and_failed_reviews_are_limited() {
    const ACCOUNT: &str = "system:serviceaccount:apps:web";
    let (run, result) = (TestDirectory::new(), Arc::new(Mutex::new(json!({}))));
    let shared = Arc::clone(&result);
    let api_server = FakeServer::start(move |request| match request.header("authorization") {
        Some("Bearer renewed") => {
            FakeResponse::json(201, &json!({"status": *shared.lock().expect("a result")}))
        }
        _ => FakeResponse::json(401, &request.json()),
    });
    run.write("reviewer", "old");
    let mount = format!(
        "method: kubernetes, address: '{}', token_file: reviewer",
        api_server.url()
    );
    let server = start(
        &run,
        &mount,
        "namespaces: apps, service_accounts: '*', audience: kms, policy: all",
    );
    let jwt = IssuerKey::new("k", "ES256").sign(&json!({"sub": ACCOUNT}));
    assert_eq!(log_in(server.port, &jwt).await.status, 503);
    run.write("reviewer", "renewed");

    let accepted = |user: &str, audience: &str| json!({"authenticated": true, "audiences": [audience], "user": {"username": user}});
    for (review, status) in [
        (accepted(ACCOUNT, "kms"), 200),
        (accepted(ACCOUNT, "api"), 403),
        (accepted("alice", "kms"), 403),
        (accepted("system:serviceaccount:other:web", "kms"), 403),
        (Value::Null, 503),
        (json!({"error": format!("{jwt} is invalid")}), 403),
    ] {
        *result.lock().expect("a result") = review.clone();
        assert_eq!(log_in(server.port, &jwt).await.status, status, "{review}");
    }
    server.until_logged(&[
        "system:auth-delegator",
        "not a service account",
        "is invalid",
    ]);
    assert!(jwt.split('.').all(|part| !server.stderr().contains(part)));

    api_server.inject(&Fault::Delay(Duration::from_millis(50)), 1000);
    let (before, began) = (api_server.count("POST"), Instant::now());
    for _ in 0..8 {
        let responses = join_all((0..20).map(|_| log_in(server.port, &jwt))).await;
        assert!(
            responses
                .iter()
                .all(|response| matches!(response.status, 403 | 503))
        );
    }
    let reviews = (api_server.count("POST") - before) as u64;
    assert!(reviews <= 72 + 5 * began.elapsed().as_secs(), "{reviews}");
    assert!(api_server.peak_in_flight() <= 8);

    // Other JWTs from the same address still log in. One in 256 shares the limit of the rejected JWT.
    *result.lock().expect("a result") = accepted(ACCOUNT, "kms");
    let others = (0..20)
        .map(|_| IssuerKey::new("k", "ES256").sign(&json!({"sub": ACCOUNT})))
        .collect::<Vec<_>>();
    let responses = join_all(others.iter().map(|jwt| log_in(server.port, jwt))).await;
    let logins = responses.iter().filter(|response| response.status == 200);
    assert!(logins.count() >= 15);
}
