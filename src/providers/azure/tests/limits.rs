//! Tests against a vault with quotas, slow deletion and purge protection. They use the real delays,
//! in scaled time.
//!
//! `check_usable` checks that a keystore may be used, and so fails if it has a migration marker.

use std::time::Duration;

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_keystore::migration::{check_usable, mark_complete, mark_incomplete};
use keswick_keystore::replacement::{LookupResult, sample_names};
use keswick_keystore::testing::contract::{self, AcceptedNames, AcceptedValues};
use keswick_keystore::testing::memory::MemoryStore;
use keswick_keystore::{KeyStore, StoreError};
use keswick_test_services::limits::scale_time;
use tokio::time::{sleep, timeout};

use super::{create, name};
use crate::azure::AzureStore;
use crate::azure::test_service::{FakeVault, VALUE_BYTES_MAX};

fn start() -> FakeVault {
    let vault = FakeVault::start();
    vault.state().apply_limits();
    vault
}

fn add_key(vault: &FakeVault, key: &str) {
    let (version, created_at) = ("1", 1_700_000_000);
    vault.add(key, version, created_at, "value");
}

async fn open(vault: &FakeVault) -> AzureStore {
    AzureStore::open(vault.config(), vault.internal_settings().environment)
        .await
        .unwrap_or_else(|error| panic!("{error}"))
}

#[tokio::test(start_paused = true)]
async fn passes_the_contract_tests() {
    scale_time();
    let values = AcceptedValues {
        large: VALUE_BYTES_MAX,
        text_only: true,
    };
    let names = AcceptedNames::WithoutUnderscore;
    contract::check_remote(values, names, start, async |vault| open(vault).await).await;
}

/// Counts the requests of a start, a status check and a create, with few and with many keys.
#[tokio::test(start_paused = true)]
async fn the_requests_of_a_server_do_not_grow_with_the_keys() {
    scale_time();
    let mut requests = Vec::new();
    for count in [30, 3000] {
        let vault = start();
        for number in 0..count {
            add_key(&vault, &format!("key-{number}"));
        }
        let store = open(&vault).await;
        check_usable(&store).await.expect("no marker");
        assert!(matches!(sample_names(&store).await, LookupResult::There(_)));
        store.status().await.expect("up");
        create(&store, "new", "value").await.expect("created");
        requests.push(vault.server.log().len());
    }
    assert_eq!(requests[0], requests[1]);
}

/// The vault takes 10 s to finish a deletion. The keystore waits 1.5 s for that, and then leaves
/// the purge to a background task. So a caller that waits 3 s gets a result, which is within the
/// 4 s that a node of a cluster allows. A caller that waits 0.5 s cancels the call.
#[tokio::test(start_paused = true)]
async fn a_slow_deletion_ends_in_time_and_is_purged_even_if_it_is_cancelled() {
    scale_time();
    let vault = start();
    let store = open(&vault).await;
    for (key, timeout_millis, finishes) in [("awaited", 3000, true), ("cancelled", 500, false)] {
        add_key(&vault, key);
        let deleted = timeout(
            Duration::from_millis(timeout_millis),
            store.delete(name(key)),
        )
        .await;
        assert_eq!(matches!(deleted, Ok(Ok(()))), finishes, "{deleted:?}");
        // In both cases, the secret is deleted but not purged yet.
        assert!(vault.state().deleted.contains(key));
    }

    // `secrets` includes the deleted secrets, so it is empty only after both purges.
    sleep(Duration::from_secs(20)).await;
    assert!(vault.state().secrets.is_empty());
}

#[tokio::test(start_paused = true)]
async fn markers_are_written_and_removed_repeatedly_despite_purge_protection() {
    scale_time();
    let vault = start();
    vault.state().may_purge = false;
    let (store, source) = (open(&vault).await, MemoryStore::new());
    for round in 0..4 {
        mark_incomplete(&store, &source).await.expect("marked");
        let refused = check_usable(&open(&vault).await).await.expect_err("marked");
        assert!(refused.to_string().contains("incomplete"), "{round}");

        // An existing migration marker is not overwritten.
        let other = SecretBytes::new(b"other".to_vec());
        let again = store.create(KeyName::INCOMPLETE, other).await;
        assert!(matches!(again, Err(StoreError::Exists)), "{again:?}");

        mark_complete(&store).await.expect("removed");
        check_usable(&open(&vault).await).await.expect("no marker");
    }
    assert!(matches!(sample_names(&store).await, LookupResult::Absent));
}
