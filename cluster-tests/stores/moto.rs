//! `kes server` in front of AWS Secrets Manager, played by moto: as documented, with credentials from
//! the environment, paused, with wrong settings.

use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::openbao::{
    ask, assert_recovers, config, create, create_cold, create_hot, refused, witness,
};
use crate::harness::documented::keystore_block;
use crate::harness::fakes::server::{FakeAnswer, FakeRequest, FakeServer};
use crate::harness::http::{Dial, Request};
use crate::harness::moto::Moto;
use crate::harness::server::{Run, Server};
use crate::harness::wait::pace;

/// The documented configuration, for `moto`.
fn documented(moto: &Moto) -> String {
    let store = keystore_block("AWS Secrets Manager", "yaml");
    assert!(store.contains("secretsmanager.eu-central-1.amazonaws.com"));
    config(store)
        .replace("secretsmanager.eu-central-1.amazonaws.com", &moto.url())
        .replace("${AWS_ACCESS_KEY_ID}", "AKID")
        .replace("${AWS_SECRET_ACCESS_KEY}", "secret")
}

/// The same without credentials: they have to be found.
fn without_credentials(moto: &Moto) -> String {
    let documented = documented(moto);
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
async fn keys_of_the_original_are_served_and_ours_have_its_form() {
    let Some(moto) = Moto::start() else {
        return;
    };
    let server = Server::with_config(&Run::new(), "server.yml", &documented(&moto));
    let vectors = include_str!("../../src/crypto/testdata/stored_keys.json");
    let vectors: Vec<Value> = serde_json::from_str(vectors).expect("vectors");
    let mut valid = 0;
    for (number, vector) in vectors.iter().enumerate() {
        let stored = vector["file_base64"].as_str().expect("base64");
        let Ok(text) = String::from_utf8(crate::harness::certs::decode_base64(stored)) else {
            continue;
        };
        if text.is_empty() {
            continue;
        }
        let name = format!("vector-{number}");
        moto.ask(
            "CreateSecret",
            &json!({ "Name": name, "SecretString": text }),
        );
        let described = ask(&server, "GET", &format!("/v1/key/describe/{name}")).await;
        if vector["ok"] != true {
            assert_eq!(described.status, 502, "{name}: {}", described.text());
            continue;
        }
        valid += 1;
        assert_eq!(described.status, 200, "{name}: {}", described.text());
        assert_eq!(described.json()["algorithm"], vector["cipher"], "{name}");
        let path = format!("/v1/key/generate/{name}");
        let generated = ask(&server, "PUT", &path).await.json();
        let body = json!({ "ciphertext": generated["ciphertext"] }).to_string();
        let decrypt = Request::new("PUT", &format!("/v1/key/decrypt/{name}")).body(body);
        let dial = Dial::named(server.port, "admin");
        let decrypted = dial.request(&decrypt).await.expect("an answer");
        let plaintext = &decrypted.json()["plaintext"];
        assert_eq!(*plaintext, generated["plaintext"], "{name}");
    }
    assert!(valid > 5, "{valid} keys");

    create(&server, "own").await;
    let again = ask(&server, "PUT", "/v1/key/create/own").await;
    assert_eq!(again.status, 400, "{}", again.text());
    let stored = moto.ask("GetSecretValue", &json!({ "SecretId": "own" }));
    let text = stored["SecretString"].as_str().expect("a text");
    let is_of_length = (200..=208).contains(&text.len());
    assert!(text.starts_with("CiQKI") && is_of_length, "{text}");
    let deleted = ask(&server, "DELETE", "/v1/key/delete/own").await;
    assert_eq!(deleted.status, 200, "{}", deleted.text());
    let gone = ask(&server, "PUT", "/v1/key/generate/own").await;
    assert_eq!(gone.status, 404, "{}", gone.text());
}

/// Its host takes connections, and nothing answers: what a half-open connection looks like.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_and_continued_while_serving() {
    let Some(moto) = Moto::start() else {
        return;
    };
    let server = Server::with_config(&Run::new(), "server.yml", &documented(&moto));
    create_hot(&server).await;
    let cold = create_cold(&server, 20).await;
    let hot = witness(&server, "hot");
    moto.signal(Signal::STOP);
    let waiting = ask(&server, "PUT", "/v1/key/generate/cold-0").await;
    assert!([502, 503].contains(&waiting.status), "{}", waiting.text());
    let created = ask(&server, "PUT", "/v1/key/create/new").await;
    assert!(created.status >= 500, "{}", created.text());
    moto.signal(Signal::CONT);
    assert_recovers(&server, &cold).await;
    hot.assert_served("cached while it was stopped", Duration::from_secs(2))
        .await;
}

/// The program that a profile names gives credentials that live for 6 seconds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn credentials_of_the_environment_are_found_and_replaced_in_time() {
    let Some(moto) = Moto::start() else {
        return;
    };
    let run = Run::new();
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
        assert!(began.elapsed() < Duration::from_secs(40), "never replaced");
        pace(Duration::from_millis(100)).await;
    }
}

/// Covers the three sources of credentials that the AWS SDK queries over HTTP.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn credentials_of_a_pod_a_container_and_an_instance_are_found() {
    let Some(moto) = Moto::start() else {
        return;
    };
    let url = moto.url();
    let text = |text: &str| FakeAnswer {
        body: text.as_bytes().to_vec(),
        ..FakeAnswer::empty(200)
    };
    let metadata = FakeServer::start(move |request: &FakeRequest| match &*request.path {
        "/latest/api/token" => {
            text("token").header("x-aws-ec2-metadata-token-ttl-seconds", "21600")
        }
        "/latest/meta-data/iam/security-credentials/" => text("storage"),
        _ => FakeAnswer::json(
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
        let run = Run::new();
        run.write("token", "token-of-the-service-account");
        for (name, value) in variables {
            run.set_variable(name, value);
        }
        let server = Server::with_config(&run, "server.yml", &without_credentials(&moto));
        create(&server, &format!("key-{number}")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_wrong_shows_at_the_start() {
    let Some(moto) = Moto::start() else {
        return;
    };
    let run: Arc<Run> = Run::new();
    let right = documented(&moto);
    let cases = [
        (
            right.replace(&moto.url(), "http://127.0.0.1:1"),
            "keystore.aws.secretsmanager.endpoint: aws: keystore unreachable: http://127.0.0.1:1: failed to connect",
        ),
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
        let said = refused(&run, wrong);
        assert!(said.contains(expected), "{said}");
    }
}
