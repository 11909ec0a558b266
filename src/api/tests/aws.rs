//! Tests of which clients can sign AWS KMS requests.

use keswick_keystore::testing::memory::MemoryStore;

use super::*;

const ENABLED: fn() -> AwsSettings = || AwsSettings {
    is_enabled: true,
    ..AwsSettings::default()
};

#[tokio::test]
async fn only_a_key_hash_is_accepted_as_an_access_key_id() {
    // `disabled` is the admin value of a configuration without an admin. `my-app` is a plain name
    // that a policy lists instead of an identity.
    let (nobody, name) = (Identity::from("disabled"), Identity::from("my-app"));
    let policy = (&name, &["/v1/key/list/*"][..], &[][..]);
    let former = identity(1);
    let store = Arc::new(MemoryStore::new());
    let before = TestApi::new(store.clone(), ENABLED(), &former, policy);
    before.create(&former, "aws-kms-clients").await;
    let after = TestApi::new(store, ENABLED(), &nobody, policy);
    for client in [&nobody, &name] {
        let secret = before
            .aws_secret(&former, "aws-kms-clients", client.as_str())
            .await
            .expect("a secret");
        let (status, text) = after.aws(client.as_str(), &secret, "ListKeys", "{}").await;
        assert!(
            text.contains("InvalidSignatureException"),
            "{client}: {status} {text}"
        );
    }
}
