//! Tests what users of Vault expect of mounts, tokens and issuers, and the messages about their usual mistakes.

use std::io::Write as _;

use keswick_test_services::server::{FakeResponse, FakeServer};
use serde_json::{Value, json};

use super::{PEM_ISSUER, ROLE, check, claims, client, log_in, start, token_of};
use crate::harness::clients::certs::api_key;
use crate::harness::server::{Server, TestDirectory};
use crate::harness::services::issuer::IssuerKey;

fn start_with_key() -> (Server, IssuerKey) {
    let (run, key) = (TestDirectory::new(), IssuerKey::new("k", "ES256"));
    run.write("issuer.pem", key.public_pem());
    (start(&run, PEM_ISSUER, ROLE), key)
}

/// Changes the configuration, and returns all output of `kes reload`.
fn reload_with(server: &Server, from: &str, to: &str) -> String {
    server.run.write(
        "server.yml",
        server.run.read("server.yml").replace(from, to),
    );
    let output = server
        .run
        .kes(server.port, &api_key("admin"), &["reload", "-k"]);
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[tokio::test]
async fn mounts_may_be_paths_and_only_login_tokens_are_renewable() {
    let (server, key) = start_with_key();
    reload_with(
        &server,
        "  login:\n    ci:",
        "  mount: [transit, team/sops]\n  login:\n    ci/prod:",
    );

    let login = client(server.port, "")
        .send(
            "POST",
            "auth/ci/prod/login",
            &json!({"role": "app", "jwt": key.sign(&claims())}),
        )
        .await;
    assert_eq!(login.json()["auth"]["renewable"], true);

    for (token, is_renewable) in [(token_of(&login), true), (api_key("admin"), false)] {
        let client = client(server.port, &token);
        assert_eq!(
            client
                .send_ok("GET", "auth/token/lookup-self", &Value::Null)
                .await["renewable"],
            is_renewable
        );
        assert_eq!(
            client
                .send("POST", "auth/token/create", &json!({}))
                .await
                .json()["auth"]["renewable"],
            is_renewable
        );

        let encrypted = client
            .send_ok(
                "POST",
                "transit/encrypt/predefined-key",
                &json!({"plaintext": "aGk="}),
            )
            .await;
        assert_eq!(
            client
                .send_ok("POST", "team/sops/decrypt/predefined-key", &encrypted)
                .await["plaintext"],
            "aGk="
        );
    }
}

#[tokio::test]
async fn unusual_key_sets_are_accepted_but_no_redirect_to_another_origin() {
    let key = IssuerKey::new("k", "RS256");
    let mut jwk = key.rsa_jwk_with_sign_byte();
    jwk["use"] = "jwt-svid".into();
    let issuer = FakeServer::start(move |request| match &*request.path {
        "/keys/" => FakeResponse::json(200, &json!({"keys": [jwk]})),
        _ => FakeResponse::empty(301).header("location", "/keys/"),
    });
    let target = format!("{}/keys/", issuer.url());
    let elsewhere =
        FakeServer::start(move |_| FakeResponse::empty(302).header("location", &target));
    for (url, status) in [(issuer.url(), 200), (elsewhere.url(), 503)] {
        let server = start(
            &TestDirectory::new(),
            &format!("method: jwt, issuer: 'https://issuer.test', jwks_url: '{url}/keys'"),
            ROLE,
        );
        assert_eq!(
            log_in(server.port, &key.sign(&claims())).await.status,
            status
        );
    }
}

#[tokio::test]
async fn messages_name_the_mistake_and_no_secret() {
    let (server, key) = start_with_key();
    let jwt = key.sign(&claims());
    assert!(!reload_with(&server, "subject: job", "subject: job, ttl: 1h").contains("tokens end"));
    assert!(
        reload_with(&server, "subject: job", "subject: Job")
            .contains("'transit.login.ci.roles.app' was changed")
    );
    log_in(server.port, &jwt).await;
    server.until_logged(&["the role requires one of", "Job"]);
    crate::logins::generate_root_key(&server.run, "other.key");
    let reloaded = reload_with(&server, "[token.key]", "[other.key]\n  mount: sops");
    assert!(
        reloaded.contains("signed so far") && reloaded.contains("no longer has 'transit'"),
        "{reloaded}"
    );

    server.run.write(
        "issuer.pem",
        key.public_pem().replace("\nM", "\n!") + &key.public_pem(),
    );
    assert!(
        check(&server.run)
            .1
            .contains("issuer.pem: 1 of 2 PEM blocks are ignored")
    );

    let reloaded = reload_with(
        &server,
        "public_keys: [issuer.pem]",
        &format!("jwks_url: 'http://127.0.0.1:1', token_file: {jwt}"),
    );
    for output in [reloaded, check(&server.run).1] {
        assert!(
            output.contains("looks like a secret") && !output.contains(&jwt[..20]),
            "{output}"
        );
    }

    let mut proxy = std::net::TcpStream::connect(server.address()).expect("a connection");
    proxy
        .write_all(b"PROXY TCP4 127.0.0.1 127.0.0.1 1 2\r\n")
        .expect("sent");
    std::io::copy(&mut proxy, &mut std::io::sink()).expect("an orderly close");
    server.until_logged(&["PROXY protocol"]);
}
