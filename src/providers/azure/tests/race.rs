//! Tests of two servers that create the same keys concurrently. Each has its own keystore instance,
//! like separate processes.
//!
//! The oldest version of a secret is the key. Among versions of the same second, the one that is
//! listed first wins. The fake vault lists versions by ID, so a test lets a version win a tie by
//! giving it a low ID in `vault.add(name, version_id, created, value)`.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_base::testing::polling;
use keswick_keystore::StoreError;
use keswick_test_services::server::Fault;
use tokio::task::JoinSet;

use super::{create, get};
use crate::azure::AzureStore;
use crate::azure::test_service::FakeVault;
use crate::limits::AZURE_CREATE_SETTLE_TIME;

async fn open_with_real_create_delay(vault: &FakeVault) -> Arc<AzureStore> {
    let mut internal_settings = vault.internal_settings();
    internal_settings.settle_time = AZURE_CREATE_SETTLE_TIME;
    let opened = AzureStore::open_with_settings(vault.config(), internal_settings).await;
    Arc::new(opened.unwrap_or_else(|error| panic!("{error}")))
}

/// Both servers create and read each name concurrently. Exactly one create succeeds, and no read
/// ever returns the losing value.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_concurrent_creates_wins_and_only_its_value_is_served() {
    let vault = FakeVault::start();
    let (store_a, store_b) = (
        open_with_real_create_delay(&vault).await,
        open_with_real_create_delay(&vault).await,
    );

    let mut races = JoinSet::new();
    for number in 0..100 {
        // Limit the concurrent requests, so that none of them times out on a busy machine.
        if races.len() == 20 {
            races.join_next().await.expect("a race").expect("no panic");
        }
        let (store_a, store_b) = (Arc::clone(&store_a), Arc::clone(&store_b));
        races.spawn(async move {
            let key = format!("key-{number}");
            let (create_a, create_b, read_a, read_b) = tokio::join!(
                create(&*store_a, &key, "one"),
                create(&*store_b, &key, "two"),
                get(&*store_a, &key),
                get(&*store_b, &key),
            );

            let winner = match (&create_a, &create_b) {
                (Ok(()), Err(StoreError::Exists)) => "one",
                (Err(StoreError::Exists), Ok(())) => "two",
                other => panic!("{key}: {other:?}"),
            };
            for read in [read_a, read_b] {
                match read {
                    Ok(value) => assert_eq!(value, winner, "{key}"),
                    Err(StoreError::NotFound) => {}
                    Err(error) => panic!("{key}: {error}"),
                }
            }
            for store in [&store_a, &store_b] {
                assert_eq!(get(&**store, &key).await.expect("a value"), winner);
            }
        });
    }
    races.join_all().await;

    let state = vault.state();
    let race_count = state
        .secrets
        .values()
        .filter(|versions| versions.len() > 1)
        .count();
    assert!(
        race_count > 0,
        "nothing was tested: no two wrote the same key"
    );
}

/// Another server writes a version later within the same second, and the vault lists that version
/// first.
#[tokio::test]
async fn a_version_of_the_same_second_that_comes_later_can_still_win() {
    let vault = FakeVault::start();
    let store = open_with_real_create_delay(&vault).await;
    let ours = create(&*store, "key", "ours");
    let theirs = async {
        loop {
            let written = vault.state().secrets.get("key").cloned();
            if let Some(version) = written.and_then(|versions| versions.into_values().next()) {
                let created = version.attributes["created"].as_i64().expect("a time");
                vault.add("key", "0", created, "theirs");
                return;
            }
            polling::pause().await;
        }
    };
    let (ours, ()) = tokio::join!(ours, theirs);
    assert!(matches!(ours, Err(StoreError::Exists)));
    assert_eq!(get(&*store, "key").await.expect("a value"), "theirs");
}

/// A read doesn't return a version while another version could still become the first.
#[tokio::test]
async fn a_recent_version_is_not_served_until_it_is_known_to_be_the_first() {
    let vault = FakeVault::start();
    let store = open_with_real_create_delay(&vault).await;
    // Use a time ahead of the local clock, so that the version counts as new even if the test is
    // slow.
    let now = Timestamp::now().seconds + 1;
    vault.add("key", "2", now, "first seen");
    let request_count = vault.server.log().len();
    // Once the read has sent its first request, add a version that wins the tie.
    let displace = async {
        while vault.server.log().len() == request_count {
            polling::pause().await;
        }
        vault.add("key", "1", now, "the key");
    };
    let (value, ()) = tokio::join!(get(&*store, "key"), displace);
    assert_eq!(value.expect("a value"), "the key");
}

/// A write whose responses were lost counts as the caller's success, not as another server's key.
#[tokio::test]
async fn a_retried_create_recognizes_its_own_earlier_success() {
    let vault = FakeVault::start();
    let store = vault.open().await;

    // Each fault, and the number of write attempts that it affects.
    let faults = [
        (Fault::ResetAfter, 1),
        (Fault::ResetAfter, 3),
        (Fault::Truncate, 1),
        (Fault::Reset, 1),
        (Fault::Delay(Duration::from_millis(50)), 1),
    ];
    for (index, (fault, times)) in faults.iter().enumerate() {
        let key = format!("key-{index}");
        vault
            .server
            .inject_for(|request| request.method == "PUT", fault, *times);
        create(&store, &key, "mine")
            .await
            .unwrap_or_else(|error| panic!("{fault:?}: {error}"));
        vault.server.clear_faults();

        assert_eq!(get(&store, &key).await.expect("a value"), "mine");
        assert!(matches!(
            create(&store, &key, "mine").await,
            Err(StoreError::Exists)
        ));
    }
}

/// If the write never reached the vault, the create must fail.
#[tokio::test]
async fn a_create_fails_if_its_write_never_arrived() {
    let vault = FakeVault::start();
    let store = vault.open().await;
    vault
        .server
        .inject_for(|request| request.method == "PUT", &Fault::Reset, 3);
    let created = create(&store, "key", "mine").await;
    assert!(matches!(created, Err(StoreError::Unreachable { .. })));
    assert!(matches!(
        get(&store, "key").await,
        Err(StoreError::NotFound)
    ));
}
