//! Tests the permissions and the errors of requests for signing keys, also at an edge server.

use serde_json::{Value, json};

use super::{is_valid, sign};
use crate::harness::clients::aws::AwsClient;
use crate::harness::clients::certs::{api_key, identity};
use crate::harness::clients::requests::{send, send_ok};
use crate::harness::clients::transit::{Client, assert_fails, post};
use crate::harness::cluster::Cluster;
use crate::harness::cluster::setups::cluster_with_transit;
use crate::harness::http::ClientSettings;
use crate::harness::inspection::json::with;
use crate::harness::server::api_settings::AWS_KMS_API;
use crate::harness::server::edge::start_edge_server;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transit_reports_the_same_errors_at_a_node_and_at_an_edge_server() {
    let cluster = cluster_with_transit().await;
    let (node, edge) = (&cluster.nodes[0], start_edge_server(&cluster.nodes[0]));
    for (name, kind) in [("k", "ecdsa-p256"), ("aes", "aes256-gcm96")] {
        assert_eq!(
            post(node.port, &format!("keys/{name}"), &json!({"type": kind}))
                .await
                .expect("created")["type"],
            kind
        );
    }
    assert_fails(
        post(edge.port, "keys/missing", &json!({"type": "ed25519"})).await,
        "only at a node of a cluster",
    );

    for port in [node.port, edge.port] {
        let signed = sign(port, "k").await;
        assert!(
            is_valid(port, "k", &signed).await
                && !is_valid(port, "k", &with(&signed, "input", "")).await
        );

        for (path, field, value, error) in [
            ("sign/missing", "input", json!(""), "signing key not found"),
            (
                "verify/missing",
                "input",
                json!(""),
                "signature verification key not found",
            ),
            (
                "sign/aes",
                "input",
                json!(""),
                "key type aes256-gcm96 does not support signing",
            ),
            (
                "verify/aes",
                "input",
                json!(""),
                "key type aes256-gcm96 does not support verification",
            ),
            (
                "encrypt/k",
                "plaintext",
                json!(""),
                "message encryption not supported for key type ecdsa-p256",
            ),
            (
                "datakey/plaintext/k",
                "bits",
                json!(256),
                "message encryption not",
            ),
            (
                "decrypt/k",
                "ciphertext",
                json!("vault:v1:AAAA"),
                "message decryption not",
            ),
            (
                "hmac/k",
                "signature",
                json!(""),
                "key type ecdsa-p256 does not support HMACs",
            ),
            (
                "verify/k",
                "signature",
                json!("AAAA"),
                "invalid signature: no prefix",
            ),
            (
                "verify/k",
                "signature",
                json!("vault:v2:AAAA"),
                "invalid signature: version is too new",
            ),
            ("verify/k", "hmac", json!("vault:v1:AAAA"), "provide one of"),
            ("sign/k", "key_version", json!(2), "requested version"),
            (
                "sign/k",
                "prehashed",
                json!("true"),
                "the input does not have the length",
            ),
            ("sign/k", "salt_length", json!([1]), "invalid salt length"),
            (
                "sign/k/sha1",
                "hash_algorithm",
                json!("sha2-256"),
                "invalid hash algorithm",
            ),
            (
                "sign/k",
                "batch_input",
                json!(vec![json!({}); 1001]),
                "batch_input has more than 1000",
            ),
        ] {
            assert_fails(
                post(port, path, &with(&signed, field, value)).await,
                &format!(r#"400 {{"errors":["{error}"#),
            );
        }

        let batch = json!({"batch_input": [with(&signed, "reference", "a"), with(&signed, "signature", "vault:v9:AAAA")]});
        let results = json!([{"valid": true, "reference": "a"}, {"valid": false, "error": "invalid signature: version is too new", "reference": ""}]);
        assert_eq!(
            post(port, "verify/k", &batch).await.expect("verified")["batch_results"],
            results
        );

        let exported = Client::admin(port)
            .send_ok("GET", "transit/export/public-key/k/latest", &Value::Null)
            .await;
        assert_eq!(exported["keys"], json!({"1": node.kes_ok("key public k")}));
        assert_eq!(
            Client::admin(port)
                .send("GET", "transit/export/signing-key/k", &Value::Null)
                .await
                .status,
            404
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_wildcard_grants_signing_and_verify_needs_the_right_for_its_body() {
    let cluster = cluster_with_transit().await;
    let node = &cluster.nodes[0];
    node.kes_ok("key create --type ed25519 k");
    node.kes_ok("key create aes");
    let signed = sign(node.port, "k").await;

    let (large, hmac) = (
        with(&signed, "input", "A".repeat(100_000)),
        json!({"input": "", "hmac": "vault:v1:AAAA"}),
    );
    let client = Client {
        token: api_key("unknown"),
        ..Client::admin(node.port)
    };

    for (rule, expected) in [
        ("/v1/*", [403, 200, 200, 200, 400]),
        ("/v1/key/s*", [403; 5]),
        ("/v1/key/sign/k", [200, 403, 403, 403, 403]),
        ("/v1/key/verify/*", [403, 200, 200, 403, 403]),
        ("/v1/key/hmac/*", [403, 403, 403, 200, 403]),
        ("/v1/key/create/k", [403, 403, 403, 403, 400]),
    ] {
        send_ok(
            &node.dial(),
            "POST",
            "/v1/policy/write/app",
            &json!({"allow": [rule, "/v1/ready"]}),
        )
        .await;
        node.kes_ok(&format!("policy assign app {}", identity("unknown")));

        let mut statuses = Vec::new();
        for (path, body) in [
            ("sign/k", &signed),
            ("verify/k", &signed),
            ("verify/k", &large),
            ("verify/aes", &hmac),
        ] {
            statuses.push(
                client
                    .send("POST", &format!("transit/{path}"), body)
                    .await
                    .status,
            );
        }
        let dial = ClientSettings::named(node.port, "unknown");
        statuses.push(
            send(
                &dial,
                "PUT",
                "/v1/key/create-signing/k",
                &json!({"type": "rsa-4096"}),
            )
            .await
            .status,
        );

        assert_eq!(statuses, expected, "{rule}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn aws_uses_version_1_and_reports_its_own_exceptions() {
    let mut cluster = Cluster::prepare(1);
    cluster.append_config_section(AWS_KMS_API);
    cluster.start_all();
    let node = &cluster.nodes[0];
    node.until_key_exists("aws-kms-clients").await;
    node.kes_ok("key create --type ecdsa-p256 k");
    node.kes_ok("key create aes");

    let client = AwsClient::named(node.port, "admin").await;
    let call =
        async |operation: &str, body: &Value| client.send(node.port, operation, body).await.json();
    let request = json!({"KeyId": "alias/a", "Message": "aGk=", "SigningAlgorithm": "ECDSA_SHA_256", "AliasName": "alias/a"});
    assert_eq!(
        call("CreateAlias", &with(&request, "TargetKeyId", "k")).await,
        json!({})
    );

    let public_key = call("GetPublicKey", &request).await;
    node.kes_ok("key rotate k");
    assert_eq!(call("GetPublicKey", &request).await, public_key);

    let request = with(
        &request,
        "Signature",
        &call("Sign", &request).await["Signature"],
    );
    node.run.write(
        "signature",
        request["Signature"].as_str().expect("a signature"),
    );
    assert!(
        node.kes_ok("key verify --signature signature k hi")
            .contains("version 1")
    );

    for (operation, field, value, exception) in [
        ("Verify", "Message", "aGo=", "KMSInvalidSignature"),
        (
            "Sign",
            "SigningAlgorithm",
            "ECDSA_SHA_384",
            "InvalidKeyUsage",
        ),
        ("Sign", "KeyId", "aes", "InvalidKeyUsage"),
        ("Encrypt", "Plaintext", "aGk=", "InvalidKeyUsage"),
        ("Sign", "MessageType", "DIGEST", "Validation"),
        ("Sign", "MessageType", "EXTERNAL_MU", "Validation"),
        ("Sign", "Message", "", "Validation"),
        ("CreateKey", "KeySpec", "RSA_2048", "Validation"),
        ("CreateKey", "KeyUsage", "SIGN_VERIFY", "Validation"),
        ("UpdateAlias", "TargetKeyId", "aes", "Validation"),
        ("GetPublicKey", "KeyId", "aes", "UnsupportedOperation"),
        ("GetPublicKey", "KeyId", "alias/missing", "NotFound"),
        ("RotateKeyOnDemand", "KeyId", "k", "UnsupportedOperation"),
        ("EnableKeyRotation", "KeyId", "k", "UnsupportedOperation"),
    ] {
        let response = call(operation, &with(&request, field, value)).await;
        assert_eq!(
            response["__type"],
            format!("{exception}Exception"),
            "{operation} {value}: {response}"
        );
    }

    for (line, text) in [
        ("key version disable k 1", "version 1 of arn:"),
        ("key disable k", "key/k is disabled."),
    ] {
        node.kes_ok(line);
        for operation in ["Sign", "Verify", "GetPublicKey"] {
            let response = call(operation, &request).await.to_string();
            assert!(
                response.contains("DisabledException") && response.contains(text),
                "{response}"
            );
        }
    }

    node.kes_ok("key rm --force k");
    assert_eq!(
        call("DescribeKey", &request).await["KeyMetadata"]["KeySpec"],
        "ECC_NIST_P256"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edge_server_accepts_an_existing_key_and_the_hash_function_none() {
    let cluster = cluster_with_transit().await;
    let edge = start_edge_server(&cluster.nodes[0]);
    let kind = json!({"type": "ecdsa-p256"});
    for port in [cluster.nodes[0].port, edge.port] {
        post(port, "keys/k", &kind).await.expect("a key");
    }
    assert_fails(post(edge.port, "keys/other", &kind).await, "501");

    let input = "A".repeat(43) + "=";
    assert_fails(
        post(edge.port, "sign/k/none", &json!({"input": input})).await,
        "needs 'prehashed'",
    );
    let signed = post(
        edge.port,
        "sign/k/none",
        &json!({"input": input, "prehashed": true}),
    )
    .await;
    let items = json!([{"input": input, "signature": signed.expect("a signature")["signature"]}, {"input": input}]);

    let verified = post(
        edge.port,
        "verify/k/none",
        &json!({"batch_input": items, "prehashed": true}),
    )
    .await;
    let results = &verified.expect("results")["batch_results"];
    assert_eq!([&results[0]["valid"], &results[1]["valid"]], [true, false]);
}
