//! Tests of the requests that the client sends to change policies.

use keswick_wire::policy_request::WritePolicyRequest;

use super::*;
use crate::test_server::{Server, http_response};

#[tokio::test]
async fn changes_are_sent_as_documented() {
    let server = Server::start(|_, _| http_response(200, "text/plain", "")).await;
    let (client, _) = client(&[&server]);
    let policy = WritePolicyRequest {
        allow: ["/v1/key/*"].into_iter().collect(),
        ..WritePolicyRequest::default()
    };

    client.write_policy("app", &policy).await.expect("write");
    client.assign_policy("a/b", "amy").await.expect("assign");
    client.delete_policy("app").await.expect("delete");
    client.delete_unused_policy("app").await.expect("delete");
    client.delete_identity("amy").await.expect("delete");

    assert_eq!(
        server.request_lines(),
        [
            "POST /v1/policy/write/app",
            "POST /v1/policy/assign/a%2Fb",
            "DELETE /v1/policy/delete/app",
            "DELETE /v1/policy/delete/app?unused",
            "DELETE /v1/identity/delete/amy",
        ]
    );

    let requests = server.requests();
    for request in &requests[..2] {
        assert!(request.head.contains("content-type: application/json"));
    }
    assert_eq!(
        requests[0].body,
        "{\"allow\":[\"/v1/key/*\"],\"deny\":[]}\n"
    );
    assert_eq!(requests[1].body, "{\"identity\":\"amy\"}\n");

    let error = client.delete_identity("..").await.expect_err("dots");
    assert!(error.is_api(
        400,
        "identity '..' is empty, too long or contains invalid characters"
    ));
}

#[tokio::test]
async fn a_missing_cluster_route_is_distinguished_from_a_missing_policy() {
    let server = Server::start(|count, _| match count {
        0..=2 => http_response(404, "text/plain; charset=utf-8", error::ROUTE_NOT_FOUND),
        _ => refusal(404, error::POLICY_NOT_FOUND),
    })
    .await;
    let (client, _) = client(&[&server]);
    for result in [
        client.delete_policy("app").await,
        client.delete_identity("amy").await,
        client.cluster_status().await.map(drop),
    ] {
        let error = result.expect_err("404");
        assert!(matches!(error, ClientError::NotClustered), "{error}");
        assert_eq!(error.status(), Some(404));
    }
    let error = client.delete_policy("app").await.expect_err("404");
    assert!(error.is_api(404, error::POLICY_NOT_FOUND));
}

#[tokio::test]
async fn a_secret_passed_as_a_name_is_not_sent() {
    const KEY: &str = "kes:v1:AD9E7FSYWrMD+VjhI6q545cYT9YOyFxZb7UnjEepYDRc";
    let server = Server::start(|_, _| http_response(200, "text/plain", "")).await;
    let (client, _) = client(&[&server]);
    for result in [
        client.assign_policy("app", KEY).await,
        client.assign_policy(KEY, "amy").await,
        client.delete_identity(KEY).await,
        client.describe_identity(KEY).await.map(drop),
        client.create_key(KEY).await,
        client.list_identities(KEY).await.map(drop),
        client.create_key("kes:root:v1:x").await,
    ] {
        let message = result.expect_err("a refusal").to_string();
        assert!(
            message.contains("got a secret key") && !message.contains("AD9E"),
            "{message}"
        );
    }
    assert!(server.requests().is_empty());
}
