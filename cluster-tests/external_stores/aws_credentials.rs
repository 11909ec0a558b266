//! Tests how `kes server` finds AWS credentials, with a service on loopback that stands for Secrets Manager and STS.

use std::sync::Arc;

use keswick_test_services::server::{FakeRequest, FakeResponse, FakeServer};
use serde_json::json;

use super::openbao::config;
use crate::harness::server::startup::startup_error;
use crate::harness::server::{Server, TestDirectory, free_port, output_within};
use crate::harness::wait::WAIT_TIMEOUT;

const KEYS: &str = "aws_access_key_id=AKID\r\naws_secret_access_key=secret\r\n";

/// Starts a service that has no secrets, and lets no client assume a role.
fn service() -> FakeServer {
    FakeServer::start(|request: &FakeRequest| {
        match request.header("x-amz-target") {
        Some("secretsmanager.ListSecrets") => FakeResponse::json(200, &json!({ "SecretList": [] })),
        Some(_) => FakeResponse::json(400, &json!({ "__type": "ResourceNotFoundException", "Message": "none" })),
        None => FakeResponse {
            body: b"<ErrorResponse><Error><Code>AccessDenied</Code><Message>wrong trust policy</Message></Error></ErrorResponse>".to_vec(),
            ..FakeResponse::empty(403)
        },
    }
    })
}

/// Returns a directory whose `~/.aws/config` has the text `profile`, and a configuration without credentials.
fn directory(endpoint: &str, profile: &str) -> (Arc<TestDirectory>, String) {
    let run = TestDirectory::new();
    std::fs::create_dir(run.path(".aws")).expect("a directory");
    run.write(".aws/config", profile);
    run.set_variable("AWS_ENDPOINT_URL", endpoint);
    let store = format!(
        "keystore:\n  aws:\n    secretsmanager:\n      endpoint: {endpoint}\n      region: eu-central-1\n"
    );
    let config = config(&store);
    run.write("server.yml", run.fill_placeholders(&config, free_port()));
    (run, config)
}

fn assert_check_passes(run: &TestDirectory) {
    let output = output_within(
        &mut run.command(&["server", "--check", "--config", "server.yml"]),
        WAIT_TIMEOUT,
    );
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_that_the_sdk_for_go_accepts_work() {
    let service = service();
    let (run, _) = directory(
        &format!("{}/secrets", service.url()),
        &format!("\u{feff}[default]\r\n{KEYS}"),
    );
    for name in ["AWS_PROFILE", "AWS_CONFIG_FILE"] {
        run.set_variable(name, "");
    }
    assert_check_passes(&run);
    assert!(service.count("POST /secrets/") > 0, "{:?}", service.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_credential_process_is_started_once() {
    let service = service();
    // The process takes longer than an attempt to reach a keystore may take.
    let (run, _) = directory(
        &service.url(),
        "[default]\ncredential_process=echo >>calls && sleep 6 && cat output\n",
    );
    run.write(
        "output",
        json!({ "Version": 1, "AccessKeyId": "AKID", "SecretAccessKey": "secret" }).to_string(),
    );
    assert_check_passes(&run);
    assert_eq!(run.read("calls"), "\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denied_role_is_reported_as_a_rejection() {
    let service = service();
    let profile = format!(
        "[default]\nrole_arn=arn:aws:iam::111122223333:role/r\nsource_profile=base\n[profile base]\n{KEYS}"
    );
    let (run, config) = directory(&service.url(), &profile);
    let error = startup_error(&run, &config);
    assert!(
        error.contains("HTTP 403")
            && error.contains("wrong trust policy")
            && !error.contains("connect"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_waits_for_the_metadata_service() {
    let service = service();
    let (run, _) = directory(&service.url(), "");
    let server = Server::start_blocked(&run, free_port());
    server.until_logged(&["the instance metadata service is unreachable"]);
}
