//! Tests of the exact stored format, and of entries that other programs wrote.

use keswick_keystore::{KeyStore, StoreError};
use serde_json::json;

use super::{create, failure, get};
use crate::vault::config::VaultTransit;
use crate::vault::test_service::FakeVault;
use crate::vault::{VaultConfig, VaultStore};

fn with_transit(mut config: VaultConfig, key: &str) -> VaultConfig {
    config.transit = Some(VaultTransit {
        engine: "transit".to_owned(),
        key: key.to_owned(),
    });
    config
}

#[tokio::test]
async fn an_entry_has_one_field_named_like_the_key() {
    let vault = FakeVault::start();
    for (version, path) in [("v1", "kv/team/my-key"), ("v2", "kv2/team/my-key")] {
        let mut config = vault.config(version);
        config.prefix = "/team//".to_owned();
        let store = VaultStore::open(config).await.expect("open");
        create(&store, "my-key", "CiQKIA==").await.expect("created");
        let stored = vault.state().entries[path].clone();
        assert_eq!(stored, Some(json!({ "my-key": "CiQKIA==" })));
    }
}

#[tokio::test]
async fn entries_written_by_other_programs_are_read() {
    let vault = FakeVault::start();
    let legacy = r#"{"bytes":"AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="}"#;
    for (version, mount) in [("v1", "kv"), ("v2", "kv2")] {
        let store = vault.open(version).await;
        let entry = Some(json!({ "legacy": legacy, "more": 1 }));
        vault
            .state()
            .entries
            .insert(format!("{mount}/legacy"), entry);
        assert_eq!(get(&store, "legacy").await.expect("a value"), legacy);
    }
}

#[tokio::test]
async fn an_invalid_entry_is_an_error_and_not_a_missing_key() {
    let vault = FakeVault::start();
    let invalid_entries = [
        json!({}),
        json!({ "other": "text" }),
        json!({ "key": 1 }),
        json!({ "key": null }),
        json!({ "key": ["text"] }),
        json!({ "key": { "key": "text" } }),
        json!({ "Key": "text" }),
    ];

    for (version, mount) in [("v1", "kv"), ("v2", "kv2")] {
        let store = vault.open(version).await;
        for entry in &invalid_entries {
            vault
                .state()
                .entries
                .insert(format!("{mount}/key"), Some(entry.clone()));

            let text = failure(store.get(super::name("key")).await);
            assert!(text.contains("'key'"), "{text}");
            assert!(create(&store, "key", "mine").await.is_err(), "{entry}");
            assert_eq!(
                vault.state().entries[&format!("{mount}/key")].as_ref(),
                Some(entry)
            );
        }
    }
}

#[tokio::test]
async fn values_are_wrapped_and_stay_readable_after_a_rotation() {
    let vault = FakeVault::start();
    let config = || with_transit(vault.config("v2"), "wrap");
    let plain = vault.open("v2").await;
    create(&plain, "plain", "value-0").await.expect("created");

    let store = VaultStore::open(config()).await.expect("open");
    create(&store, "old", "value-1").await.expect("created");
    vault.state().transit_version = 2;
    create(&store, "new", "value-2").await.expect("created");

    let stored = vault.state().entries["kv2/new"].clone().expect("an entry");
    assert!(
        stored["new"]
            .as_str()
            .expect("a text")
            .starts_with("vault:v2:")
    );
    for (key, value) in [("plain", "value-0"), ("old", "value-1"), ("new", "value-2")] {
        assert_eq!(get(&store, key).await.expect(key), value);
    }

    // Without transit, or with the wrong transit key, the read fails instead of returning the
    // ciphertext.
    let text = failure(get(&plain, "new").await);
    assert!(text.contains("keystore.vault.transit"), "{text}");

    let other = VaultStore::open(with_transit(vault.config("v2"), "other"))
        .await
        .expect("open");
    let text = failure(get(&other, "new").await);
    assert!(text.contains("authentication failed"), "{text}");
}

#[tokio::test]
async fn a_soft_deleted_entry_is_unreadable_and_blocks_its_name() {
    let vault = FakeVault::start();
    let store = vault.open("v2").await;
    create(&store, "key", "value").await.expect("created");
    vault.state().entries.insert("kv2/key".to_owned(), None);
    let deleted = get(&store, "key").await;
    assert!(matches!(deleted, Err(StoreError::Deleted { .. })));
    let text = failure(create(&store, "key", "again").await);
    assert!(text.contains("undelete"), "{text}");
    store.delete(super::name("key")).await.expect("deleted");
    create(&store, "key", "again").await.expect("created");
}

#[tokio::test]
async fn a_missing_or_different_engine_is_not_treated_as_empty() {
    let vault = FakeVault::start();
    for version in ["v1", "v2"] {
        let store = vault.open(version).await;

        // The engine is disabled.
        vault.state().mounts.clear();
        for message in [
            failure(get(&store, "key").await),
            failure(create(&store, "key", "value").await),
            failure(store.list("", None, 10).await),
        ] {
            let mentions = |text: &str| message.contains(text);
            assert!(
                mentions("secrets engine not found") || mentions("no handler for route"),
                "{message}"
            );
        }

        // The engine is enabled again with the other K/V version.
        vault.state().mounts = [("kv".to_owned(), 2), ("kv2".to_owned(), 1)].into();
        if version == "v1" {
            let other = failure(get(&store, "key").await);
            assert!(other.contains("Invalid path"), "{other}");
        }

        // Restore the engines for the next round.
        vault.state().mounts = [("kv".to_owned(), 1), ("kv2".to_owned(), 2)].into();
    }
}

#[tokio::test]
async fn a_value_that_is_not_utf8_is_rejected() {
    let vault = FakeVault::start();
    let store = vault.open("v2").await;
    let value = keswick_base::secret::SecretBytes::new(vec![0xff, 0xfe]);
    let text = failure(store.create(super::name("key"), value).await);
    assert!(text.contains("not UTF-8 text"), "{text}");
    assert!(vault.state().entries.is_empty());
}
