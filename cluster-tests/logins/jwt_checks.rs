//! Tests which JWTs the method `jwt` accepts.

use aws_lc_rs::hmac;
use serde_json::{Value, json};

use super::{PEM_ISSUER, ROLE, claims, client, encrypt, log_in, now, start, token_of};
use crate::harness::server::TestDirectory;
use crate::harness::services::issuer::{IssuerKey, jwt};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

#[tokio::test]
async fn every_kind_of_key_works_and_a_changed_file_needs_no_reload() {
    let run = TestDirectory::new();
    let mut previous = IssuerKey::new("k", "ES256");
    run.write("issuer.pem", previous.public_pem());
    let server = start(&run, PEM_ISSUER, ROLE);
    for algorithm in ["RS256", "ES256", "ES384", "EdDSA"] {
        let key = IssuerKey::new("k", algorithm);
        run.write(
            "issuer.pem",
            IssuerKey::new("k", "ES256").public_pem() + &key.public_pem(),
        );
        let token = token_of(&log_in(server.port, &key.sign(&claims())).await);
        assert_eq!(encrypt(server.port, &token).await, 200);
        assert_eq!(
            log_in(server.port, &previous.sign(&claims())).await.status,
            400
        );
        previous = key;
    }
}

#[tokio::test]
async fn each_failed_check_is_logged_without_the_jwt() {
    let run = TestDirectory::new();
    let [key, other] = ["k", "k"].map(|id| IssuerKey::new(id, "ES256"));
    run.write("issuer.pem", key.public_pem());
    let server = start(
        &run,
        PEM_ISSUER,
        &format!("{ROLE}, claims: {{ /git/ref: [main, 'tags/*'], protected: true }}"),
    );

    let mut valid = claims();
    (valid["git"], valid["protected"]) = (json!({"ref": "main"}), json!(true));
    let with = |name: &str, value: Value| {
        let mut claims = valid.clone();
        claims[name] = value;
        claims
            .as_object_mut()
            .expect("an object")
            .retain(|_, value| !value.is_null());
        key.sign(&claims)
    };

    let accepted = [
        with("exp", json!(now() - 5)),
        with("nbf", json!(now() + 50)),
        with("iat", json!(now() + 50)),
        with("aud", json!(["other", "kms"])),
        with("git", json!({"ref": ["other", "tags/1"]})),
    ];
    let mut secrets = accepted.to_vec();
    for jwt in &accepted {
        secrets.push(token_of(&log_in(server.port, jwt).await));
    }

    let public_key_as_secret = hmac::Key::new(hmac::HMAC_SHA256, key.public_pem().as_bytes());
    let hs256 = |message: &[u8]| hmac::sign(&public_key_as_secret, message).as_ref().to_vec();
    for (jwt, reason) in [
        (with("exp", json!(now() - 70)), "has expired"),
        (with("exp", Value::Null), "claim 'exp' is missing"),
        (with("nbf", json!(now() + 300)), "not valid yet"),
        (with("iat", json!(now() + 300)), "not valid yet"),
        (with("aud", json!("other")), "audience of the role"),
        (with("aud", json!([])), "audience of the role"),
        (with("aud", Value::Null), "claim 'aud' is missing"),
        (with("iss", json!("https://issuer.test/")), "not exactly"),
        (with("iss", json!(["https://issuer.test"])), "not exactly"),
        (
            with("sub", json!("job2")),
            "subject 'job2': its claim 'sub'",
        ),
        (with("sub", json!("job\n")), "invisible characters"),
        (with("git", json!({"ref": "main2"})), "its claim '/git/ref'"),
        (with("protected", Value::Null), "its claim 'protected'"),
        (other.sign(&valid), "verifies the signature"),
        (
            other.sign_with_header(&json!({"alg": "ES256", "jwk": other.jwk()}), &valid),
            "verifies the signature",
        ),
        (
            key.sign_with_header(&json!({"alg": "RS256"}), &valid),
            "algorithm RS256",
        ),
        (
            key.sign_with_header(&json!({"alg": "ES256", "crit": ["x"], "x": 1}), &valid),
            "'crit'",
        ),
        (
            jwt(&json!({"alg": "none"}), &valid, |_| Vec::new()),
            "algorithm is not supported",
        ),
        (
            jwt(&json!({"alg": "HS256"}), &valid, hs256),
            "shared secret",
        ),
        ("an-opaque-password".to_owned(), "is malformed"),
    ] {
        let count = || server.stderr().matches(reason).count();
        let before = count();
        let response = log_in(server.port, &jwt).await;
        assert_eq!(
            (response.status, response.json()),
            (400, json!({"errors": ["permission denied"]})),
            "{reason}"
        );
        wait_for(reason, WAIT_TIMEOUT, || (count() > before).then_some(()));
        secrets.push(jwt);
    }

    for (body, status) in [
        (json!({"jwt": accepted[1]}), 400),
        (json!({"role": "app"}), 400),
        (json!({"role": "app", "jwt": "a".repeat(33 << 10)}), 413),
        (json!({"role": accepted[1], "jwt": "app"}), 400),
    ] {
        assert_eq!(
            client(server.port, "")
                .send("PUT", "auth/ci/login", &body)
                .await
                .status,
            status
        );
    }
    server.until_logged(&["invalid role name"]);

    let written = server.stderr() + &server.stdout() + &run.read("audit.jsonl");
    for part in secrets
        .iter()
        .flat_map(|secret| secret.split_terminator('.'))
    {
        assert!(!written.contains(part), "{part}");
    }
}
