//! Tests of the keystore against a fake Vault: contract, faults, sessions, unusual entries.

mod changed;
mod faults;
mod session;
mod start;
mod values;

use keswick_keystore::KeyStore;
use keswick_keystore::testing::contract::{self, AcceptedNames, AcceptedValues};
use keswick_keystore::testing::fault_checks::{create, failure, get, name};

use super::VaultStore;
use super::config::VaultTransit;
use super::test_service::FakeVault;

const VALUES: AcceptedValues = AcceptedValues {
    large: contract::LARGE,
    text_only: true,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keeps_the_contract() {
    for version in ["v1", "v2"] {
        contract::check_remote(
            VALUES,
            AcceptedNames::All,
            FakeVault::start,
            async |vault| vault.open(version).await,
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keeps_the_contract_with_prefix_and_transit() {
    contract::check_remote(
        VALUES,
        AcceptedNames::All,
        FakeVault::start,
        async |vault| {
            let mut config = vault.config("v2");
            config.prefix = "a/b".to_owned();
            config.transit = Some(VaultTransit {
                engine: "transit".to_owned(),
                key: "wrap".to_owned(),
            });
            let other = Some(serde_json::json!({}));
            vault.state().entries.insert("kv2/other".to_owned(), other);
            VaultStore::open(config).await.expect("open")
        },
    )
    .await;
}

#[tokio::test]
async fn only_version_2_can_create_atomically() {
    let vault = FakeVault::start();
    assert!(!vault.open("v1").await.properties().has_atomic_create);
    let store = vault.open("v2").await;
    assert!(store.properties().has_atomic_create);
    let url = vault.server.url();
    assert_eq!(
        store.describe().to_string(),
        format!("Hashicorp Vault: {url}")
    );
}
