//! Tests of the [clients key](keswick_crypto::signing_secret). A client that could use this key
//! could impersonate any other, so only the admin may use it.
//!
//! A policy is written as `(client, allow rules, deny rules)`.

use keswick_base::name::KeyName;
use keswick_cluster::{InMemoryKeyStore, KeyLifecycleSettings};
use keswick_keys::predefined_keys::{KeyCreationSettings, ensure_keys};
use keswick_keystore::testing::memory::MemoryStore;

use super::*;

const KEY_RULES: &[&str] = &[
    "/v1/key/*",
    "/v1/key/rotate/*",
    "/v1/key/disable/*",
    "/v1/key/purge/*",
    "/v1/key/restore/*",
];

/// Returns settings that enable the AWS KMS API, with `name` as the clients key.
fn with_key(name: &str) -> AwsSettings {
    AwsSettings {
        is_enabled: true,
        clients_key: name.to_owned(),
        ..AwsSettings::default()
    }
}

#[tokio::test]
async fn a_clients_key_created_by_a_client_cannot_authenticate_the_admin() {
    let (admin, client) = (identity(1), identity(2));
    let store = Arc::new(MemoryStore::new());
    let policy = (&client, KEY_RULES, &[][..]);

    // This server has no clients key, so the client can derive anyone's secret from any key.
    let unconfigured = TestApi::new(store.clone(), AwsSettings::default(), &admin, policy);
    // Sends an AWS request to `server` as `signer`, with a secret that the client has derived.
    let sign_as = async |signer: &Identity, key: &str, server: &TestApi| {
        let secret = unconfigured
            .aws_secret(&client, key, signer.as_str())
            .await
            .expect("a secret");
        server.aws(signer.as_str(), &secret, "ListKeys", "{}").await
    };

    // A key that the client has created becomes the clients key. It authenticates only clients.
    unconfigured.create(&client, "planted").await;
    let server = TestApi::new(store.clone(), with_key("planted"), &admin, policy);
    assert_eq!(sign_as(&client, "planted", &server).await.0, 200);
    let (status, text) = sign_as(&admin, "planted", &server).await;
    assert_ne!(status, 200, "{text}");
    assert!(text.contains("'aws_kms.clients_key' is replaced"), "{text}");

    // A key that the admin has created authenticates the admin too.
    unconfigured.create(&admin, "proper").await;
    let server = TestApi::new(store, with_key("proper"), &admin, policy);
    assert_eq!(sign_as(&client, "proper", &server).await.0, 200);
    let (status, text) = sign_as(&admin, "proper", &server).await;
    assert_eq!(status, 200, "{text}");
}

#[tokio::test]
async fn every_server_protects_a_clients_key_created_by_another_server() {
    let (admin, client) = (identity(1), identity(2));
    let store = Arc::new(MemoryStore::new());
    let creator = KeyCreationSettings {
        admin: admin.to_string(),
        clients_key: "s3-clients".to_owned(),
        has_aws_clients: true,
        ..KeyCreationSettings::default()
    };
    let name = KeyName::parse("s3-clients").expect("a name");
    ensure_keys(&*store, &[name.to_string()], &creator)
        .await
        .expect("created");

    // This server's configuration has no `aws_kms` section.
    let other = TestApi::new(
        store,
        AwsSettings::default(),
        &admin,
        (&client, KEY_RULES, &[]),
    );
    other.create(&client, "usual").await;

    for (operation, body) in [
        ("hmac", r#"{"message":"aGk="}"#),
        ("encrypt", r#"{"plaintext":"aGk="}"#),
        ("generate", "{}"),
        ("describe", ""),
        ("rotate", ""),
        ("disable", "{}"),
        ("purge", r#"{"version":1}"#),
        ("restore", r#"{"version":1}"#),
        ("delete", ""),
    ] {
        let send = async |caller, key| {
            let path = format!("/v1/key/{operation}/{key}");
            other.kes_request(caller, &path, body).await
        };

        // Run twice: before and after the key is cached.
        for _ in 0..2 {
            let (status, text) = send(&client, "s3-clients").await;
            assert_eq!(status, 403, "{operation} {text}");
        }
        assert_ne!(send(&client, "usual").await.0, 403, "{operation}");
        // Skip the deletion by the admin, which would remove the key that is being tested.
        if operation != "delete" {
            assert_ne!(send(&admin, "s3-clients").await.0, 403, "{operation}");
        }
    }
}

#[tokio::test]
async fn a_recreated_clients_key_is_protected() {
    let (admin, client) = (identity(1), identity(2));
    let store = Arc::new(MemoryStore::new());
    let policy = (&client, KEY_RULES, &[][..]);
    let server = TestApi::new(store.clone(), with_key("s3-clients"), &admin, policy);
    let other = TestApi::new(store, AwsSettings::default(), &admin, policy);

    // Through a server that doesn't know the name, the client creates an ordinary key.
    other.create(&client, "s3-clients").await;
    assert_eq!(other.hmac(&client, "s3-clients").await, 200);

    // The admin replaces it with a real clients key, which the other server protects too.
    let deletion = server.kes_request(&admin, "/v1/key/delete/s3-clients", "");
    assert_eq!(deletion.await.0, 200);
    server.create(&admin, "s3-clients").await;
    other.api.cache.clear();
    assert_eq!(other.hmac(&client, "s3-clients").await, 403);
}

#[tokio::test]
async fn the_key_is_protected_also_if_it_is_created_through_vault_transit() {
    let (admin, client) = (identity(1), identity(2));
    let store = Arc::new(MemoryStore::new());
    let policy = (&client, KEY_RULES, &[][..]);
    let server = TestApi::new(store.clone(), with_key("s3-clients"), &admin, policy);
    let path = "/v1/transit/keys/s3-clients";
    assert_eq!(server.kes_request(&client, path, "").await.0, 403);
    assert_eq!(server.kes_request(&admin, path, "").await.0, 200);
    let other = TestApi::new(store, AwsSettings::default(), &admin, policy);
    assert_eq!(other.hmac(&client, "s3-clients").await, 403);
}

#[tokio::test]
async fn an_aws_client_cannot_delete_the_key_of_another_server() {
    let (admin, client) = (identity(1), identity(2));
    let store = InMemoryKeyStore::new(KeyLifecycleSettings::default()).expect("random bytes");
    let (store, policy) = (Arc::new(store), (&client, KEY_RULES, &[][..]));
    let first = TestApi::new(store.clone(), with_key("first"), &admin, policy);
    let second = TestApi::new(store, with_key("second"), &admin, policy);
    first.create(&admin, "first").await;
    second.create(&admin, "second").await;
    second.create(&client, "usual").await;
    let secret = second
        .aws_secret(&admin, "second", client.as_str())
        .await
        .expect("a secret");
    let delete = async |key: &str| {
        let body = format!(r#"{{"KeyId":"{key}"}}"#);
        second
            .aws(client.as_str(), &secret, "ScheduleKeyDeletion", &body)
            .await
            .1
    };
    let denial = delete("first").await;
    assert!(denial.contains("AccessDeniedException"), "{denial}");
    let confirmation = delete("usual").await;
    assert!(confirmation.contains("PendingDeletion"), "{confirmation}");
}
