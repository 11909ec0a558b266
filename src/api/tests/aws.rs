//! Tests of which clients can sign AWS KMS requests.
//!
//! A policy is written as `(client, allow rules, deny rules)`.

use keswick_keystore::testing::memory::MemoryStore;

use super::*;

fn aws_enabled() -> AwsSettings {
    AwsSettings {
        is_enabled: true,
        ..AwsSettings::default()
    }
}

#[tokio::test]
async fn only_a_key_hash_is_accepted_as_an_access_key_id() {
    // `disabled` is the admin value of a configuration without an admin. `my-app` is a plain name
    // that a policy lists instead of an identity.
    let (disabled_admin, plain_name) = (Identity::from("disabled"), Identity::from("my-app"));
    let policy = (&plain_name, &["/v1/key/list/*"][..], &[][..]);

    // Get correct secrets for both names from a server that still has an admin. Requests that are
    // signed with them must fail nevertheless.
    let former_admin = identity(1);
    let store = Arc::new(MemoryStore::new());
    let before = TestApi::new(store.clone(), aws_enabled(), &former_admin, policy);
    before.create(&former_admin, "aws-kms-clients").await;
    let after = TestApi::new(store, aws_enabled(), &disabled_admin, policy);
    for client in [&disabled_admin, &plain_name] {
        let secret = before
            .aws_secret(&former_admin, "aws-kms-clients", client.as_str())
            .await
            .expect("a secret");
        let (status, text) = after.aws(client.as_str(), &secret, "ListKeys", "{}").await;
        assert!(
            text.contains("InvalidSignatureException"),
            "{client}: {status} {text}"
        );
    }
}
