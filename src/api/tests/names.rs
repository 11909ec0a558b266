//! Tests of key names in a case-insensitive keystore.
//!
//! A policy is written as `(client, allow rules, deny rules)`.

use keswick_keystore::testing::fault_store::FaultStore;
use keswick_keystore::testing::memory::MemoryStore;

use super::*;

const KEY_RULES: &[&str] = &["/v1/key/*"];

#[tokio::test]
async fn reserved_names_and_deny_rules_ignore_case_if_the_keystore_does() {
    let (admin, client) = (identity(1), identity(2));
    let deny = &[
        "/v1/key/hmac/secret",
        "/v1/key/delete/prod-*",
        "/v1/key/list/secret*",
    ];

    for ignores_case in [true, false] {
        let store = if ignores_case {
            MemoryStore::ignoring_case()
        } else {
            MemoryStore::new()
        };
        let policy = (&client, KEY_RULES, &deny[..]);
        let api = TestApi::new(Arc::new(store), AwsSettings::default(), &admin, policy);
        for name in ["aws-kms-clients", "secret", "prod-1"] {
            api.create(&admin, name).await;
        }

        // In a case-sensitive keystore, these keys don't exist.
        let denied_status = if ignores_case { 403 } else { 404 };
        let message = r#"{"message":"aGk="}"#;
        for path in [
            "/v1/key/hmac/AWS-KMS-CLIENTS",
            "/v1/key/describe/Aws-Kms-Clients",
            "/v1/key/delete/aws-kms-clientS",
            "/v1/key/hmac/SECRET",
            "/v1/key/delete/Prod-1",
        ] {
            let (status, text) = api.kes_request(&client, path, message).await;
            assert_eq!(status, denied_status, "{path} {text}");
        }

        let listing = api.kes_request(&client, "/v1/key/list/SECRET*", "").await;
        assert_eq!(listing.0, if ignores_case { 403 } else { 200 });

        // Names without a `deny` rule work in any case, and the admin may use all keys.
        let usable_status = if ignores_case { 200 } else { 404 };
        assert_eq!(
            api.kes_request(&client, "/v1/key/hmac/PROD-1", message)
                .await
                .0,
            usable_status
        );
        assert_eq!(
            api.kes_request(&admin, "/v1/key/hmac/SECRET", message)
                .await
                .0,
            usable_status
        );
        assert_eq!(
            api.kes_request(&client, "/v1/key/hmac/secret", message)
                .await
                .0,
            403
        );
    }
}

#[tokio::test]
async fn allow_rules_are_always_case_sensitive() {
    let (admin, client) = (identity(1), identity(2));
    let store = Arc::new(MemoryStore::ignoring_case());
    let policy = (&client, &["/v1/key/describe/my-key"][..], &[][..]);
    let api = TestApi::new(store, AwsSettings::default(), &admin, policy);
    api.create(&admin, "my-key").await;
    assert_eq!(
        api.kes_request(&client, "/v1/key/describe/my-key", "")
            .await
            .0,
        200
    );
    assert_eq!(
        api.kes_request(&client, "/v1/key/describe/MY-KEY", "")
            .await
            .0,
        403
    );
}

#[tokio::test]
async fn deleting_a_key_evicts_all_its_spellings_from_the_cache() {
    let (admin, client) = (identity(1), identity(2));
    let store = FaultStore::ignoring_case();
    let policy = (&client, KEY_RULES, &[][..]);
    let api = TestApi::new(store, AwsSettings::default(), &admin, policy);
    api.create(&client, "my-key").await;
    for name in ["my-key", "MY-KEY"] {
        assert_eq!(api.hmac(&client, name).await, 200);
    }
    assert_eq!(
        api.kes_request(&client, "/v1/key/delete/My-Key", "")
            .await
            .0,
        200
    );
    for name in ["my-key", "MY-KEY"] {
        assert_eq!(api.hmac(&client, name).await, 404, "{name}");
    }
}
