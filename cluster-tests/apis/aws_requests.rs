//! Tests the requests with which tools for AWS KMS inspect and create keys.

use serde_json::{Value, json};

use crate::harness::clients::aws::AwsClient;
use crate::harness::cluster::setups::cluster_with_all_apis;

const KEY: &str = "predefined-key";

/// Sends a request, asserts its status and returns the body.
pub(super) async fn expect(
    client: &AwsClient,
    port: u16,
    operation: &str,
    body: &Value,
    status: u16,
) -> Value {
    let response = client.send(port, operation, body).await;
    assert_eq!(
        response.status,
        status,
        "{operation} {body}: {}",
        response.text()
    );
    response.json()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_repeat_the_arn_of_the_request_and_list_what_a_key_has() {
    let cluster = cluster_with_all_apis().await;
    let port = cluster.nodes[0].port;
    let admin = AwsClient::named(port, "admin").await;
    let call = async |operation, body: Value| expect(&admin, port, operation, &body, 200).await;
    let arn = format!("arn:aws:kms:eu-west-1:111122223333:key/{KEY}");
    let key = call(
        "GenerateDataKey",
        json!({ "KeyId": arn, "KeySpec": "AES_256" }),
    )
    .await;
    let decrypted = call(
        "Decrypt",
        json!({ "KeyId": arn, "CiphertextBlob": key["CiphertextBlob"] }),
    )
    .await;
    let described = call("DescribeKey", json!({ "KeyId": arn })).await;
    for returned in [
        &key["KeyId"],
        &decrypted["KeyId"],
        &described["KeyMetadata"]["Arn"],
    ] {
        assert_eq!(*returned, arn);
    }

    let own = call("ListAliases", json!({ "KeyId": KEY })).await["Aliases"][0].clone();
    assert_eq!(own["TargetKeyId"], KEY);
    let first = call("ListAliases", json!({ "Limit": 1 })).await;
    let rest = call("ListAliases", json!({ "Marker": first["NextMarker"] })).await;
    assert_eq!(rest["Aliases"], json!([own]));
    let by_alias = json!({ "KeyId": own["AliasName"] });
    assert_eq!(
        call("ListResourceTags", by_alias.clone()).await["Tags"],
        json!([])
    );
    let policy = call("GetKeyPolicy", by_alias).await;
    let policy: Value =
        serde_json::from_str(policy["Policy"].as_str().expect("a text")).expect("JSON");
    assert_eq!(policy["Statement"][0]["Effect"], "Allow");
    let missing = expect(&admin, port, "ListGrants", &json!({ "KeyId": "none" }), 400).await;
    assert_eq!(missing["__type"], "NotFoundException");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejections_name_their_cause() {
    let mut cluster = cluster_with_all_apis().await;
    let server = cluster.nodes[0].server();
    let port = server.port;
    let admin = AwsClient::named(port, "admin").await;
    let keys = expect(&admin, port, "ListKeys", &json!({}), 200).await;

    for (operation, body, feature) in [
        ("CreateKey", json!({ "Policy": "{}" }), "Policy"),
        ("CreateKey", json!({ "MultiRegion": true }), "MultiRegion"),
        (
            "GenerateDataKey",
            json!({ "KeyId": KEY, "KeySpec": "AES_256", "Recipient": {} }),
            "Recipient",
        ),
    ] {
        let error = expect(&admin, port, operation, &body, 400).await;
        assert!(
            error["message"]
                .as_str()
                .is_some_and(|text| text.starts_with(feature)),
            "{error}"
        );
    }

    assert_eq!(
        expect(&admin, port, "ListKeys", &json!({}), 200).await,
        keys
    );

    let foreign = json!({ "CiphertextBlob": "AQIDBA==" });
    for (client, exception) in [
        ("empty", "InvalidCiphertextException"),
        ("unknown", "AccessDeniedException"),
    ] {
        let client = AwsClient::named(port, client).await;
        assert_eq!(
            expect(&client, port, "Decrypt", &foreign, 400).await["__type"],
            exception
        );
    }

    expect(
        &AwsClient::named(port, "empty").await,
        port,
        "CreateKey",
        &json!({}),
        400,
    )
    .await;
    server.until_logged(&["no rule for '/v1/key/create/*'"]);
}

/// SeaweedFS compares the ARN that it got at a write with that of a `Decrypt` without a key ID.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_settings_supply_the_arn_of_a_decryption_without_a_key_id() {
    let mut cluster = cluster_with_all_apis().await;
    let node = &mut cluster.nodes[0];
    let (port, admin) = (node.port, AwsClient::named(node.port, "admin").await);
    let call = async |operation, body: Value| expect(&admin, port, operation, &body, 200).await;

    let generate = async |id: &str| {
        call(
            "GenerateDataKey",
            json!({ "KeyId": id, "KeySpec": "AES_256" }),
        )
        .await
    };

    let is_readable = async |key: &Value| {
        let decrypted = call(
            "Decrypt",
            json!({ "CiphertextBlob": key["CiphertextBlob"] }),
        )
        .await;
        decrypted["KeyId"] == key["KeyId"]
    };

    let by_name = generate(KEY).await;
    let by_arn = generate(&format!("arn:aws:kms:eu-west-1:011122223333:key/{KEY}")).await;
    assert!(is_readable(&by_name).await && !is_readable(&by_arn).await);
    node.server()
        .until_logged(&["'aws_kms.region' and 'aws_kms.account'"]);

    let settings = "aws_kms:\n  region: eu-west-1\n  account: 011122223333\n";
    node.replace_in_config("aws_kms:\n", settings);
    node.reload();
    assert!(is_readable(&by_arn).await && is_readable(&generate(KEY).await).await);
}
