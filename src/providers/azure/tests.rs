//! Tests of the Azure keystore against a fake vault: contract, races, deletion, faults, logins and
//! unusual secrets.

mod deletion;
mod faults;
mod limits;
mod login;
mod race;
mod values;

use keswick_keystore::testing::contract::{self, AcceptedNames, AcceptedValues};
use keswick_keystore::testing::fault_checks::{create, failure, get, name};
use keswick_keystore::{KeyStore, StoreError};

use super::test_service::{FakeVault, VALUE_BYTES_MAX};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passes_the_contract_tests() {
    let values = AcceptedValues {
        large: VALUE_BYTES_MAX,
        text_only: true,
    };
    contract::check_remote(
        values,
        AcceptedNames::WithoutUnderscore,
        FakeVault::start,
        async |vault| vault.open().await,
    )
    .await;
}

#[tokio::test]
async fn reports_its_description_and_properties() {
    let vault = FakeVault::start();
    let store = vault.open().await;
    assert!(!store.properties().has_atomic_create);
    let url = vault.server.url();
    assert_eq!(
        store.describe().to_string(),
        format!("Azure KeyVault: {url}")
    );
    store
        .status()
        .await
        .expect("any response counts as reachable");
}

#[tokio::test]
async fn unsupported_names_are_rejected_without_a_request() {
    let vault = FakeVault::start();
    let store = vault.open().await;
    let request_count = vault.server.log().len();
    let refusals = [
        create(&store, "my_key", "v").await.err(),
        get(&store, "my_key").await.err(),
        store.delete(name("my_key")).await.err(),
    ];
    for error in refusals {
        let error = error.expect("refused");
        assert!(matches!(error, StoreError::InvalidName { .. }));
        let text = error.to_string();
        assert!(text.contains("'_'") && text.starts_with("azure"), "{text}");
    }
    assert_eq!(vault.server.log().len(), request_count);
}
