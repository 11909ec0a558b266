//! Tests the listings, the rotation status and the random bytes of the AWS KMS API, and its errors about aliases.

use std::time::UNIX_EPOCH;

use serde_json::{Value, json};

use crate::apis::aws_aliases::start;
use crate::apis::aws_requests::expect;
use crate::harness::clients::aws::AwsClient;
use crate::harness::clients::certs::api_key;
use crate::harness::clients::transit::Client;
use crate::harness::server::api_settings::{AWS_KMS_API, TRANSIT_API};
use crate::harness::server::{Server, TestDirectory, recorded_config};

const KEY: &str = "predefined-key";

/// Requests all pages of a listing with one item each, and returns the `field` of each item of the `list`.
async fn paged(
    client: &AwsClient,
    port: u16,
    operation: &str,
    mut body: Value,
    [list, field]: [&str; 2],
) -> Vec<Value> {
    body["Limit"] = 1.into();
    let mut values = Vec::new();
    loop {
        let page = expect(client, port, operation, &body, 200).await;
        let items = page[list].as_array().expect("a list");
        assert!(items.len() == 1 && values.len() < 10, "{page}");
        values.push(items[0][field].clone());
        if page["Truncated"] == false {
            return values;
        }
        body["Marker"] = page["NextMarker"].clone();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_admin_sees_the_key_that_only_the_admin_may_describe() {
    let config = format!(
        "{}{}{}",
        recorded_config("http.yml"),
        AWS_KMS_API,
        TRANSIT_API
    );
    let server = Server::with_config(&TestDirectory::new(), "server.yml", &config);

    for (name, expected) in [
        ("allowall", json!([KEY])),
        ("admin", json!(["aws-kms-clients", KEY])),
    ] {
        let client = AwsClient::named(server.port, name).await;
        assert_eq!(
            Value::from(
                paged(
                    &client,
                    server.port,
                    "ListKeys",
                    json!({}),
                    ["Keys", "KeyId"]
                )
                .await
            ),
            expected
        );

        let vault = Client {
            token: api_key(name),
            ..Client::admin(server.port)
        };
        assert_eq!(
            vault.send_ok("LIST", "transit/keys", &Value::Null).await["keys"],
            expected
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotations_and_the_aliases_of_a_key_are_listed_in_pages() {
    let (cluster, admin) = start(1).await;
    let (port, key) = (cluster.nodes[0].port, json!({ "KeyId": KEY }));
    let call = async |operation, body: Value| expect(&admin, port, operation, &body, 200).await;
    call("RotateKeyOnDemand", key.clone()).await;
    let types = paged(
        &admin,
        port,
        "ListKeyRotations",
        key.clone(),
        ["Rotations", "RotationType"],
    )
    .await;
    assert_eq!(types, ["ON_DEMAND", "ON_DEMAND"]);

    assert!(
        call("GetKeyRotationStatus", key.clone())
            .await
            .get("NextRotationDate")
            .is_none()
    );
    call(
        "EnableKeyRotation",
        json!({ "KeyId": KEY, "RotationPeriodInDays": 90 }),
    )
    .await;
    let next = call("GetKeyRotationStatus", key.clone()).await["NextRotationDate"]
        .as_u64()
        .expect("a date");
    let now = UNIX_EPOCH.elapsed().expect("a clock").as_secs();
    assert!((89..=90).contains(&((next - now) / 86_400)), "{next}");

    for alias in ["alias/z", "alias/a"] {
        call(
            "CreateAlias",
            json!({ "AliasName": alias, "TargetKeyId": KEY }),
        )
        .await;
    }
    let aliases = paged(&admin, port, "ListAliases", key, ["Aliases", "AliasName"]).await;
    assert_eq!(aliases, ["alias/a", "alias/z", "alias/predefined-key"]);

    let random =
        async || call("GenerateRandom", json!({ "NumberOfBytes": 30 })).await["Plaintext"].clone();
    let first = random().await;
    assert!(first.as_str().is_some_and(|text| text.len() == 40) && first != random().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_name_the_alias_or_the_parameter() {
    let (cluster, admin) = start(1).await;
    let alias =
        |name: &str, key: &str| json!({ "AliasName": format!("alias/{name}"), "TargetKeyId": key });
    let port = cluster.nodes[0].port;
    expect(&admin, port, "CreateAlias", &alias("app", KEY), 200).await;

    for (operation, body, kind, message) in [
        (
            "CreateAlias",
            alias("app", KEY),
            "AlreadyExists",
            "alias 'alias/app' already exists",
        ),
        (
            "DeleteAlias",
            alias("none", KEY),
            "NotFound",
            "alias 'alias/none' does not exist",
        ),
        (
            "DeleteAlias",
            alias("no/ne", KEY),
            "NotFound",
            "alias 'alias/no/ne' does not exist",
        ),
        (
            "UpdateAlias",
            alias("none", KEY),
            "NotFound",
            "alias 'alias/none' does not exist",
        ),
        (
            "UpdateAlias",
            alias("app", "none"),
            "NotFound",
            "key does not exist",
        ),
        (
            "DeleteAlias",
            alias(KEY, KEY),
            "KMSInvalidState",
            "is the name of a key",
        ),
        ("GenerateRandom", json!({}), "Validation", "NumberOfBytes"),
        (
            "GenerateRandom",
            json!({ "NumberOfBytes": 1, "CustomKeyStoreId": "a" }),
            "Validation",
            "CustomKeyStoreId",
        ),
        (
            "ListKeyRotations",
            json!({ "KeyId": KEY, "IncludeKeyMaterial": "ALL_KEY_MATERIAL" }),
            "Validation",
            "ROTATIONS_ONLY",
        ),
        (
            "ListKeyRotations",
            json!({ "KeyId": KEY, "Marker": "x" }),
            "InvalidMarker",
            "Marker",
        ),
    ] {
        let error = expect(&admin, port, operation, &body, 400).await;
        assert!(
            error["__type"] == format!("{kind}Exception") && error.to_string().contains(message),
            "{body}: {error}"
        );
    }
}
