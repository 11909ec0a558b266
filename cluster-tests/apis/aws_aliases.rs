//! Tests aliases, tags and descriptions in the AWS KMS API.

use serde_json::{Value, json};

use crate::apis::aws_requests::expect;
use crate::harness::clients::aws::AwsClient;
use crate::harness::clients::certs::identity;
use crate::harness::clients::keys::rotate;
use crate::harness::clients::requests::send_ok;
use crate::harness::cluster::Cluster;
use crate::harness::server::api_settings::AWS_KMS_API;
use crate::harness::server::{Server, TestDirectory, recorded_config};

const KEY: &str = "predefined-key";
const ALIAS: &str = "alias/team/backups";

/// Starts a cluster, and waits for the feature level that stores attributes.
pub(super) async fn start(nodes: usize) -> (Cluster, AwsClient) {
    let mut cluster = Cluster::prepare(nodes);
    cluster.append_config_section(AWS_KMS_API);
    cluster.start_all();
    cluster.until_all_ready().await;
    for name in [KEY, "aws-kms-clients"] {
        cluster.nodes[0].until_key_exists(name).await;
    }
    rotate(&cluster.nodes[0].dial(), KEY).await;
    let admin = AwsClient::named(cluster.nodes[0].port, "admin").await;
    (cluster, admin)
}

fn tag(name: &str) -> Value {
    json!({ "TagKey": name, "TagValue": "line\nbreak" })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_alias_refers_to_its_key_at_every_node_and_after_a_restart() {
    let (mut cluster, admin) = start(3).await;
    let ports = cluster
        .nodes
        .iter()
        .map(|node| node.port)
        .collect::<Vec<_>>();
    let call = async |node: usize, operation, body: Value| {
        expect(&admin, ports[node], operation, &body, 200).await
    };
    let fail = async |node: usize, operation, body: Value| {
        expect(&admin, ports[node], operation, &body, 400).await["__type"].clone()
    };
    let by_alias = || json!({ "KeyId": ALIAS, "Plaintext": "aGk=" });
    assert_eq!(
        fail(1, "DescribeKey", by_alias()).await,
        "NotFoundException"
    );

    let created = call(
        0,
        "CreateKey",
        json!({ "Description": "old", "Tags": [tag("a"), tag("b")] }),
    )
    .await;
    let id = created["KeyMetadata"]["KeyId"].as_str().expect("an ID");
    let pointing_to = |key: &str| json!({ "AliasName": ALIAS, "TargetKeyId": key });
    call(1, "CreateAlias", pointing_to(id)).await;
    assert_eq!(
        fail(2, "CreateAlias", pointing_to(KEY)).await,
        "AlreadyExistsException"
    );
    call(2, "TagResource", json!({ "KeyId": id, "Tags": [tag("c")] })).await;
    call(0, "UntagResource", json!({ "KeyId": id, "TagKeys": ["a"] })).await;
    call(
        1,
        "UpdateKeyDescription",
        json!({ "KeyId": id, "Description": "new" }),
    )
    .await;
    let encrypted = call(2, "Encrypt", by_alias()).await;
    assert_eq!(encrypted["KeyId"], created["KeyMetadata"]["Arn"]);

    cluster.nodes[1].kill();
    cluster.nodes[1].start();
    cluster.until_all_ready().await;
    let decrypt = || json!({ "KeyId": ALIAS, "CiphertextBlob": encrypted["CiphertextBlob"] });
    assert_eq!(call(1, "Decrypt", decrypt()).await["Plaintext"], "aGk=");
    assert_eq!(
        call(1, "ListResourceTags", by_alias()).await["Tags"],
        json!([tag("b"), tag("c")])
    );
    let info =
        String::from_utf8(cluster.nodes[1].kes(&["key", "info", "-k", id]).stdout).expect("text");
    for line in [
        "Description new",
        "Alias       alias/team/backups",
        "Tag         b=line\\",
    ] {
        assert!(info.contains(line), "{info}");
    }

    call(1, "UpdateAlias", pointing_to(KEY)).await;
    assert_eq!(fail(1, "Decrypt", decrypt()).await, "IncorrectKeyException");
    // A new key with the name of the removed key is another key.
    call(1, "ScheduleKeyDeletion", json!({ "KeyId": KEY })).await;
    cluster.nodes[1]
        .call("PUT", &format!("/v1/key/create/{KEY}"))
        .await;
    cluster.nodes[1].until_key_exists(KEY).await;
    assert_eq!(fail(1, "Encrypt", by_alias()).await, "NotFoundException");
    call(0, "DeleteAlias", json!({ "AliasName": ALIAS })).await;
    call(2, "CreateAlias", pointing_to(id)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_see_the_key_of_an_alias_and_listings_show_each_alias_once() {
    let (cluster, admin) = start(1).await;
    let (port, dial) = (cluster.nodes[0].port, cluster.nodes[0].dial());
    let alias =
        |name: &str, key: &str| json!({ "AliasName": format!("alias/{name}"), "TargetKeyId": key });

    expect(&admin, port, "CreateAlias", &alias("own-foreign", KEY), 200).await;
    expect(
        &admin,
        port,
        "CreateAlias",
        &alias("own-secrets", "aws-kms-clients"),
        200,
    )
    .await;

    for (path, body) in [
        ("/v1/key/create/own", Value::Null),
        ("/v1/key/create/own-foreign", Value::Null),
        (
            "/v1/policy/write/own",
            json!({ "allow": ["/v1/key/edit/own*", "/v1/key/encrypt/own*", "/v1/key/encrypt/aws*"] }),
        ),
        (
            "/v1/policy/assign/own",
            json!({ "identity": identity("unknown") }),
        ),
    ] {
        send_ok(&dial, "POST", path, &body).await;
    }

    let client = AwsClient::named(port, "unknown").await;
    let encrypt = |name: &str| json!({ "KeyId": format!("alias/{name}"), "Plaintext": "aGk=" });
    expect(&client, port, "CreateAlias", &alias("own/x", "own"), 200).await;
    expect(&client, port, "Encrypt", &encrypt("own/x"), 200).await;

    for (operation, body) in [
        ("Encrypt", encrypt("own-foreign")),
        ("Encrypt", encrypt("own-secrets")),
        ("CreateAlias", alias("other", "own")),
        ("CreateAlias", alias("own/y", KEY)),
        ("UpdateAlias", alias("own-foreign", "own")),
        ("DeleteAlias", alias("own-foreign", "own")),
    ] {
        let error = expect(&client, port, operation, &body, 400).await;
        assert_eq!(
            error["__type"], "AccessDeniedException",
            "{operation} {body}"
        );
    }

    let expected = [
        "own-foreign",
        "own-secrets",
        "own/x",
        "aws-kms-clients",
        "own",
        KEY,
    ]
    .map(|name| format!("alias/{name}"));
    for limit in 1..=7 {
        let (mut names, mut page) = (Vec::new(), json!({ "Truncated": true }));
        while page["Truncated"] == true && names.len() <= expected.len() {
            let body = json!({ "Limit": limit, "Marker": page["NextMarker"] });
            page = expect(&admin, port, "ListAliases", &body, 200).await;
            names.extend(
                page["Aliases"]
                    .as_array()
                    .expect("aliases")
                    .iter()
                    .map(|alias| alias["AliasName"].clone()),
            );
        }
        assert_eq!(names, expected, "{limit}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_external_keystore_rejects_aliases_and_logs_that_it_ignores_tags() {
    let config = format!("{}{AWS_KMS_API}", recorded_config("http.yml"));
    let server = Server::with_config(&TestDirectory::new(), "server.yml", &config);
    let (port, admin) = (server.port, AwsClient::named(server.port, "admin").await);

    let created = expect(
        &admin,
        port,
        "CreateKey",
        &json!({ "Description": "backups" }),
        200,
    )
    .await;
    let id = created["KeyMetadata"]["KeyId"].as_str().expect("an ID");
    server.until_logged(&["without the description", id]);

    for (key, status) in [(id, 200), ("absent", 400)] {
        expect(
            &admin,
            port,
            "TagResource",
            &json!({ "KeyId": key, "Tags": [tag("a")] }),
            status,
        )
        .await;
    }

    let error = expect(
        &admin,
        port,
        "CreateAlias",
        &json!({ "AliasName": ALIAS, "TargetKeyId": id }),
        400,
    )
    .await;
    assert_eq!(error["__type"], "UnsupportedOperationException");
}
