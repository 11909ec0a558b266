//! Tests the AWS KMS API with the AWS SDK, and compares the responses with those of moto.

use std::path::Path;
use std::process::Command;

use serde_json::json;

use crate::harness::clients::certs::{api_key, identity};
use crate::harness::clients::keys::rotate;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::api_settings::AWS_KMS_API;
use crate::harness::server::single_node::single_node_config;
use crate::harness::server::{Server, TestDirectory, output_within};
use crate::harness::services::moto::Moto;
use crate::harness::wait::WAIT_TIMEOUT;

/// Returns the AWS credentials of the admin, as `KEY=value` lines.
fn credentials(run: &TestDirectory, server: &Server) -> String {
    let args = ["identity", "aws", "-k", &identity("admin")];
    let credentials = run.kes(server.port, &api_key("admin"), &args);
    assert!(credentials.status.success(), "{credentials:?}");
    String::from_utf8_lossy(&credentials.stdout).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs moto (KES_TEST_MOTO)"]
async fn responses_match_those_of_moto() {
    let run = TestDirectory::new();
    let moto = Moto::start();
    let config = format!("{}{AWS_KMS_API}", single_node_config(&run));
    let server = Server::with_config(&run, "server.yml", &config);
    // Wait for the feature level that rotations need, which a new cluster reaches shortly after it starts.
    rotate(
        &ClientSettings::named(server.port, "admin"),
        "aws-kms-clients",
    )
    .await;
    let credentials = credentials(&run, &server);

    let moto_program = std::env::var("KES_TEST_MOTO").expect("moto has started");
    let python = Path::new(&moto_program).with_file_name("python");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster-tests/rigs/clients/aws.py");
    let mut compare = Command::new(python);
    compare
        .arg(script)
        .args([format!("https://127.0.0.1:{}", server.port), moto.url()])
        .envs(credentials.lines().filter_map(|line| line.split_once('=')))
        .env("AWS_CA_BUNDLE", run.path("server.crt"));
    let compared = output_within(&mut compare, 2 * WAIT_TIMEOUT);
    let told = String::from_utf8_lossy(&compared.stdout);
    let errors = String::from_utf8_lossy(&compared.stderr);
    assert!(compared.status.success(), "{told}{errors}");
    eprintln!("{told}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsigned_requests_are_rejected() {
    let run = TestDirectory::new();
    let config = format!("{}{AWS_KMS_API}", single_node_config(&run));
    let server = Server::with_config(&run, "server.yml", &config);

    let body = json!({"KeyId": "aws-kms-clients", "Plaintext": "aGk="}).to_string();
    let request = Request::new("POST", "/")
        .body(body)
        .header("X-Amz-Target", "TrentService.Encrypt");

    for (dial, headers) in [
        (ClientSettings::anonymous(server.port), vec![]),
        // A client certificate doesn't replace the signature.
        (ClientSettings::named(server.port, "admin"), vec![]),
        (
            ClientSettings::anonymous(server.port),
            vec![(
                "Authorization",
                format!(
                    "AWS4-HMAC-SHA256 Credential={}/20261222/us-east-1/kms/aws4_request, \
                     SignedHeaders=host;x-amz-date;x-amz-target, Signature={}",
                    identity("admin"),
                    "0".repeat(64)
                ),
            )],
        ),
    ] {
        let mut request = request.clone();
        for (name, value) in &headers {
            request = request.header(name, value);
        }

        let answer = dial.request(&request).await.expect("an answer");
        assert_eq!(answer.status, 400, "{}", answer.text());
        assert_eq!(answer.json()["__type"], "InvalidSignatureException");
    }

    server.until_logged(&["the AWS signature is missing or wrong"]);
}

/// A client that can use the key `aws-kms-clients` can impersonate anyone, so wildcard rules don't grant access to it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wildcard_rules_do_not_grant_the_aws_kms_clients_key() {
    let run = TestDirectory::new();
    let config = format!("{}{AWS_KMS_API}", single_node_config(&run));
    let server = Server::with_config(&run, "server.yml", &config);
    let hmac = |key: &str| {
        let path = format!("/v1/key/hmac/{key}");
        Request::new("PUT", &path).body(json!({"message": "aGk="}).to_string())
    };
    let status = async |client: &str, request: Request| {
        ClientSettings::named(server.port, client)
            .request(&request)
            .await
            .expect("an answer")
            .status
    };
    assert_eq!(status("allowall", hmac("predefined-key")).await, 200);
    assert_eq!(status("allowall", hmac("aws-kms-clients")).await, 403);
    let delete = Request::new("DELETE", "/v1/key/delete/aws-kms-clients");
    assert_eq!(status("allowall", delete).await, 403);
    assert_eq!(status("admin", hmac("aws-kms-clients")).await, 200);
}
