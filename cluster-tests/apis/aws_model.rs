//! Tests the form of what the server makes up for the AWS KMS API. The client validates each response against
//! botocore's model.

use regex_lite::Regex;
use serde_json::{Value, json};

use crate::harness::clients::aws::AwsClient;
use crate::harness::clients::aws_model::MODEL;
use crate::harness::clients::transit::post;
use crate::harness::cluster::setups::cluster_with_all_apis;

const UUID: &str = "^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs botocore (KES_TEST_KMS_MODEL)"]
async fn ids_dates_and_errors_have_the_form_of_aws() {
    assert!(MODEL.is_some(), "KES_TEST_KMS_MODEL is not set");
    let cluster = cluster_with_all_apis().await;
    let port = cluster.nodes[0].port;
    let aws = AwsClient::named(port, "admin").await;
    let call = async |operation, body: Value| aws.send(port, operation, &body).await.json();

    let key = call("CreateKey", json!({})).await["KeyMetadata"].take();
    let id = key["KeyId"].as_str().expect("an ID");
    assert!(Regex::new(UUID).expect("a pattern").is_match(id), "{id}");
    let status = call("GetKeyRotationStatus", json!({"KeyId": id})).await;
    assert_eq!(
        status,
        json!({"KeyId": key["Arn"], "KeyRotationEnabled": false})
    );

    post(port, "keys/with.dot", &json!({}))
        .await
        .expect("a key");
    call(
        "CreateAlias",
        json!({"AliasName": "alias/a", "TargetKeyId": id}),
    )
    .await;
    let created_at = key["CreationDate"].as_u64().expect("a date");
    for body in [json!({}), json!({"KeyId": id})] {
        let alias = &call("ListAliases", body).await["Aliases"][0];
        for field in ["CreationDate", "LastUpdatedDate"] {
            let date = alias[field].as_u64().expect("a date");
            assert!(date.abs_diff(created_at) < 600, "{alias}");
        }
    }

    let alias = |name: &str| json!({"AliasName": name, "TargetKeyId": id});
    for (operation, body, kind) in [
        (
            "ListKeys",
            json!({"Marker": "a b"}),
            "InvalidMarkerException",
        ),
        (
            "ListAliases",
            json!({"Marker": "a b"}),
            "InvalidMarkerException",
        ),
        ("CreateAlias", alias("a"), "InvalidAliasNameException"),
        (
            "CreateAlias",
            alias("alias/aws/a"),
            "InvalidAliasNameException",
        ),
        ("UpdateAlias", alias("a"), "ValidationException"),
    ] {
        assert_eq!(call(operation, body).await["__type"], kind, "{operation}");
    }
}
