//! Checks that `ScheduleKeyDeletion` of the AWS KMS API does what its response promises.

use std::time::SystemTime;

use aws_credential_types::Credentials;
use aws_sigv4::http_request::{SignableBody, SignableRequest, SigningSettings, sign};
use aws_sigv4::sign::v4;
use serde_json::{Value, json};

use crate::aws_kms::{ENABLED, credentials};
use crate::harness::certs::identity;
use crate::harness::http::{ClientSettings, Request, Response};
use crate::harness::server::{Server, TestDirectory};
use crate::harness::single_node::single_node_config;
use crate::rotation::{assert_decrypts, encrypt, rotate, send_ok};

/// Sends a request that is signed with `credentials`.
async fn send_signed(
    server: &Server,
    credentials: &str,
    operation: &str,
    body: &Value,
) -> Response {
    let secret = credentials
        .lines()
        .find_map(|line| line.strip_prefix("AWS_SECRET_ACCESS_KEY="));
    let secret = secret.expect("a secret");
    let client = Credentials::new(identity("admin"), secret, None, None, "test").into();
    let settings = v4::SigningParams::builder()
        .identity(&client)
        .region("us-east-1")
        .name("kms")
        .time(SystemTime::now())
        .settings(SigningSettings::default())
        .build()
        .expect("parameters");
    let (target, body) = (format!("TrentService.{operation}"), body.to_string());
    let headers = [("host", "127.0.0.1"), ("x-amz-target", &target)];
    let signable = SignableRequest::new(
        "POST",
        "https://127.0.0.1/",
        headers.into_iter(),
        SignableBody::Bytes(body.as_bytes()),
    );
    let signed = sign(signable.expect("a request"), &settings.into()).expect("signed");
    let (instructions, _) = signed.into_parts();
    let mut request = Request::new("POST", "/").header("x-amz-target", &target);
    for (name, value) in instructions.headers() {
        request = request.header(name, value);
    }
    let (dial, request) = (ClientSettings::anonymous(server.port), request.body(body));
    dial.request(&request).await.expect("an answer")
}

/// The response promises that the key can be restored until a date. A server that can't restore keys must therefore
/// reject the deletion.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scheduled_deletion_can_be_cancelled_or_is_rejected() {
    for (kept, days) in [("0s", None), ("240h", Some(10))] {
        let run = TestDirectory::new();
        let config = format!(
            "{}  keep_deleted: {kept}\n{ENABLED}",
            single_node_config(&run)
        );
        let server = Server::with_config(&run, "server.yml", &config);
        let dial = ClientSettings::named(server.port, "admin");
        send_ok(&dial, "PUT", "/v1/key/create/k", &Value::Null).await;
        // Rotate only to wait for the feature level at which deleted keys can be restored.
        rotate(&dial, "k").await;
        let ciphertext = encrypt(&dial, "k").await;
        let credentials = credentials(&run, &server);
        let body = json!({"KeyId": "k", "PendingWindowInDays": 30});
        let answer = send_signed(&server, &credentials, "ScheduleKeyDeletion", &body).await;
        let told = answer.json();
        if let Some(days) = days {
            assert_eq!(answer.status, 200, "{told}");
            let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
            let now = now.expect("a time").as_secs();
            let left = told["DeletionDate"].as_u64().expect("a date") - now;
            assert_eq!(left.div_ceil(24 * 3600), days, "{told}");
            assert_eq!(told["PendingWindowInDays"], days, "{told}");
            let body = json!({"KeyId": "k"});
            let answer = send_signed(&server, &credentials, "CancelKeyDeletion", &body).await;
            assert_eq!(answer.status, 200, "{}", answer.text());
        } else {
            assert_eq!(answer.status, 400, "{told}");
            assert_eq!(told["__type"], "KMSInvalidStateException", "{told}");
            let message = told["message"].as_str().unwrap_or_default();
            assert!(message.contains("keep_deleted"), "{told}");
        }
        assert_decrypts(&dial, "k", &ciphertext).await;
        // Deleting through the KES API works regardless of `keep_deleted`.
        send_ok(&dial, "DELETE", "/v1/key/delete/k", &Value::Null).await;
    }
}
