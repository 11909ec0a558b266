//! Tests `kes server` with AWS Secrets Manager, emulated by moto: configured as documented, with credentials from the
//! environment, paused, and with wrong settings.

use std::sync::Arc;
use std::time::Duration;

use keswick_test_services::server::{FakeRequest, FakeResponse, FakeServer};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::openbao::{
    RECOVERY, assert_recovers, config, create, create_cached_key, create_uncached_keys,
    send_request, witness,
};
use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::documented::keystore_block;
use crate::harness::server::startup::startup_error;
use crate::harness::server::{Server, TestDirectory};
use crate::harness::services::moto::Moto;
use crate::harness::wait::{WAIT_TIMEOUT, pace};

/// Returns the documented configuration, pointed at `moto`.
pub(super) fn documented_config(moto: &Moto) -> String {
    let store = keystore_block("AWS Secrets Manager", "yaml");
    assert!(store.contains("secretsmanager.eu-central-1.amazonaws.com"));
    config(store)
        .replace("secretsmanager.eu-central-1.amazonaws.com", &moto.url())
        .replace("${AWS_ACCESS_KEY_ID}", "AKID")
        .replace("${AWS_SECRET_ACCESS_KEY}", "secret")
}

/// Returns the documented configuration without credentials, so that the server must discover them.
fn without_credentials(moto: &Moto) -> String {
    let documented = documented_config(moto);
    let (before, after) = documented
        .split_once("      credentials:")
        .expect("credentials");
    let rest: Vec<&str> = after
        .lines()
        .skip(1)
        .skip_while(|line| line.starts_with("        "))
        .collect();
    format!("{before}{}\n", rest.join("\n"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs moto (KES_TEST_MOTO)"]
async fn stored_keys_are_compatible_with_minio_kes() {
    let moto = Moto::start();
    let server = Server::with_config(
        &TestDirectory::new(),
        "server.yml",
        &documented_config(&moto),
    );

    let vectors = include_str!("../../src/crypto/testdata/stored_keys.json");
    let vectors: Vec<Value> = serde_json::from_str(vectors).expect("vectors");
    let mut valid = 0;
    for (number, vector) in vectors.iter().enumerate() {
        let stored = vector["file_base64"].as_str().expect("base64");
        let Ok(text) = String::from_utf8(crate::harness::clients::certs::decode_base64(stored))
        else {
            continue;
        };
        if text.is_empty() {
            continue;
        }

        let name = format!("vector-{number}");
        moto.call_secrets_manager(
            "CreateSecret",
            &json!({ "Name": name, "SecretString": text }),
        );

        let described = send_request(&server, "GET", &format!("/v1/key/describe/{name}")).await;
        if vector["ok"] != true {
            assert_eq!(described.status, 502, "{name}: {}", described.text());
            continue;
        }

        valid += 1;
        assert_eq!(described.status, 200, "{name}: {}", described.text());
        assert_eq!(described.json()["algorithm"], vector["cipher"], "{name}");

        let path = format!("/v1/key/generate/{name}");
        let generated = send_request(&server, "PUT", &path).await.json();
        let body = json!({ "ciphertext": generated["ciphertext"] }).to_string();
        let decrypt = Request::new("PUT", &format!("/v1/key/decrypt/{name}")).body(body);
        let dial = ClientSettings::named(server.port, "admin");
        let decrypted = dial.request(&decrypt).await.expect("an answer");
        let plaintext = &decrypted.json()["plaintext"];
        assert_eq!(*plaintext, generated["plaintext"], "{name}");
    }
    assert!(valid > 5, "{valid} keys");

    create(&server, "own").await;
    let again = send_request(&server, "PUT", "/v1/key/create/own").await;
    assert_eq!(again.status, 400, "{}", again.text());

    let stored = moto.call_secrets_manager("GetSecretValue", &json!({ "SecretId": "own" }));
    let text = stored["SecretString"].as_str().expect("a text");
    let is_of_length = (200..=208).contains(&text.len());
    assert!(text.starts_with("CiQKI") && is_of_length, "{text}");

    let deleted = send_request(&server, "DELETE", "/v1/key/delete/own").await;
    assert_eq!(deleted.status, 200, "{}", deleted.text());
    let gone = send_request(&server, "PUT", "/v1/key/generate/own").await;
    assert_eq!(gone.status, 404, "{}", gone.text());
}

/// A stopped moto still accepts connections but never responds, like a half-open connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs moto (KES_TEST_MOTO)"]
async fn timed_the_server_recovers_after_moto_is_paused() {
    let moto = Moto::start();
    let server = Server::with_config(
        &TestDirectory::new(),
        "server.yml",
        &documented_config(&moto),
    );
    let cold = create_uncached_keys(&server, 20).await;
    create_cached_key(&server).await;
    let hot = witness(&server, "hot");
    moto.signal(Signal::STOP);
    let waiting = send_request(&server, "PUT", "/v1/key/generate/cold-0").await;
    assert!([502, 503].contains(&waiting.status), "{}", waiting.text());
    let created = send_request(&server, "PUT", "/v1/key/create/new").await;
    assert!(created.status >= 500, "{}", created.text());
    moto.signal(Signal::CONT);
    assert_recovers(&server, &cold, RECOVERY).await;
    hot.assert_served("cached while it was stopped", Duration::from_secs(2))
        .await;
}

/// The profile's `credential_process` returns credentials that expire after 6 seconds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs moto (KES_TEST_MOTO)"]
async fn credentials_of_the_environment_are_found_and_replaced_in_time() {
    let moto = Moto::start();
    let run = TestDirectory::new();
    let (script, calls) = (run.path("credentials.sh"), run.path("calls"));
    run.write(
        "credentials.sh",
        format!(
            "echo call >> {}\n\
             printf '{{\"Version\":1,\"AccessKeyId\":\"AKID\",\"SecretAccessKey\":\"s\",\
             \"SessionToken\":\"t\",\"Expiration\":\"%s\"}}' \
             \"$(date -u -d '+6 seconds' +%Y-%m-%dT%H:%M:%SZ)\"\n",
            calls.display()
        ),
    );
    let profile = format!("[default]\ncredential_process = sh {}\n", script.display());
    run.write(".aws/config", profile);
    let server = Server::with_config(&run, "server.yml", &without_credentials(&moto));

    let called = || run.read("calls").lines().count();
    let at_start = called();
    let began = std::time::Instant::now();
    for number in 0.. {
        create(&server, &format!("key-{number}")).await;
        if called() >= at_start + 2 {
            break;
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "never replaced");
        pace(Duration::from_millis(100)).await;
    }
}

/// Covers the three sources of credentials that the AWS SDK queries over HTTP.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs moto (KES_TEST_MOTO)"]
async fn credentials_of_a_pod_a_container_and_an_instance_are_found() {
    let moto = Moto::start();
    let url = moto.url();

    let text = |text: &str| FakeResponse {
        body: text.as_bytes().to_vec(),
        ..FakeResponse::empty(200)
    };
    let metadata = FakeServer::start(move |request: &FakeRequest| match &*request.path {
        "/latest/api/token" => {
            text("token").header("x-aws-ec2-metadata-token-ttl-seconds", "21600")
        }
        "/latest/meta-data/iam/security-credentials/" => text("storage"),
        _ => FakeResponse::json(
            200,
            &json!({
                "Code": "Success", "AccessKeyId": "AKID", "SecretAccessKey": "secret",
                "Token": "session", "Expiration": "2126-01-01T00:00:00Z",
            }),
        ),
    });

    let sources: [&[(&str, &str)]; 3] = [
        &[
            ("AWS_WEB_IDENTITY_TOKEN_FILE", "token"),
            ("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/storage"),
            ("AWS_ENDPOINT_URL", &url),
        ],
        &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &metadata.url())],
        &[("AWS_EC2_METADATA_SERVICE_ENDPOINT", &metadata.url())],
    ];

    for (number, variables) in sources.into_iter().enumerate() {
        let run = TestDirectory::new();
        run.write("token", "token-of-the-service-account");
        for (name, value) in variables {
            run.set_variable(name, value);
        }
        let server = Server::with_config(&run, "server.yml", &without_credentials(&moto));
        create(&server, &format!("key-{number}")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs moto (KES_TEST_MOTO)"]
async fn wrong_settings_are_reported_at_startup() {
    let moto = Moto::start();
    let run: Arc<TestDirectory> = TestDirectory::new();
    run.set_variable("AWS_EC2_METADATA_DISABLED", "true");
    let right = documented_config(&moto);
    let cases = [
        (
            right.replace("accesskey: AKID", "accesskey: ''"),
            "keystore.aws.secretsmanager.credentials: access key and secret key must both be set",
        ),
        (
            without_credentials(&moto),
            "keystore.aws.secretsmanager.credentials: ",
        ),
    ];
    for (wrong, expected) in &cases {
        let said = startup_error(&run, wrong);
        assert!(said.contains(expected), "{said}");
    }
}
