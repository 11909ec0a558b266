//! Checks that `ScheduleKeyDeletion` of the AWS KMS API does what its response promises.

use std::time::SystemTime;

use serde_json::{Value, json};

use crate::harness::clients::aws::AwsClient;
use crate::harness::clients::keys::{assert_decrypts, encrypt, rotate};
use crate::harness::clients::requests::send_ok;
use crate::harness::http::ClientSettings;
use crate::harness::server::api_settings::AWS_KMS_API;
use crate::harness::server::single_node::single_node_config;
use crate::harness::server::{Server, TestDirectory};

/// The response promises that the key can be restored until a date. A server that can't restore keys must therefore
/// reject the deletion.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scheduled_deletion_can_be_cancelled_or_is_rejected() {
    for (kept, days) in [("0s", None), ("240h", Some(10))] {
        let run = TestDirectory::new();
        let config = format!(
            "{}  keep_deleted: {kept}\n{AWS_KMS_API}",
            single_node_config(&run)
        );
        let server = Server::with_config(&run, "server.yml", &config);
        let dial = ClientSettings::named(server.port, "admin");
        send_ok(&dial, "PUT", "/v1/key/create/k", &Value::Null).await;

        // Rotate only to wait for the feature level at which deleted keys can be restored.
        rotate(&dial, "k").await;
        let ciphertext = encrypt(&dial, "k").await;

        let admin = AwsClient::named(server.port, "admin").await;
        let body = json!({"KeyId": "k", "PendingWindowInDays": 30});
        let answer = admin.send(server.port, "ScheduleKeyDeletion", &body).await;
        let told = answer.json();

        if let Some(days) = days {
            assert_eq!(answer.status, 200, "{told}");
            let now = SystemTime::now()
                .duration_since(SystemTime::UNIX_EPOCH)
                .expect("a time")
                .as_secs();
            let left = told["DeletionDate"].as_u64().expect("a date") - now;
            assert_eq!(left.div_ceil(24 * 3600), days, "{told}");
            assert_eq!(told["PendingWindowInDays"], days, "{told}");

            let body = json!({"KeyId": "k"});
            let state = async || {
                admin.send(server.port, "DescribeKey", &body).await.json()["KeyMetadata"]["KeyState"].clone()
            };
            assert_eq!(state().await, "PendingDeletion");

            let answer = admin.send(server.port, "CancelKeyDeletion", &body).await;
            assert_eq!(answer.status, 200, "{}", answer.text());
            assert_eq!(state().await, "Disabled");
            send_ok(&dial, "PUT", "/v1/key/enable/k", &Value::Null).await;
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
