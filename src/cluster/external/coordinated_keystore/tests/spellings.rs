//! Tests with a case-insensitive keystore, in which claims (locks) on different spellings refer to
//! the same key.

use super::*;

fn ignoring_case(manner: StoreBehavior) -> TwoNodeCluster {
    let pair = TwoNodeCluster::new(manner);
    pair.store.ignore_case();
    pair
}

#[tokio::test(start_paused = true)]
async fn two_nodes_that_race_under_different_spellings_create_each_key_once() {
    let pair = ignoring_case(StoreBehavior {
        is_atomic: false,
        delay: Duration::from_secs(1),
        fails_one_in: 0,
    });
    let mut races = tokio::task::JoinSet::new();
    for number in 0..100_u64 {
        let [one, other] = pair.fronted.clone();
        races.spawn(async move {
            let (lower, upper) = (format!("key-{number}"), format!("KEY-{number}"));
            let one = one.create(name(&lower), value(b"one"));
            let other = other.create(name(&upper), value(b"other"));
            let (one, other) = futures_util::future::join(one, other).await;
            let created = [one.is_ok(), other.is_ok()];
            assert!(created[0] != created[1], "{number}: {one:?} {other:?}");
        });
    }
    while let Some(race) = races.join_next().await {
        race.expect("one of both creates the key");
    }
    assert_eq!(pair.store.violations(), Vec::<String>::new());
    until(|| pair.claims() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_late_creation_does_not_resurrect_a_key_deleted_under_another_spelling() {
    let pair = ignoring_case(QUICK);
    let [leader, follower] = &pair.fronted;
    pair.abandon("key", Some(b"value")).await;
    // The key is stored, so its creation may already have been acknowledged.
    pair.store
        .create(name("key"), value(b"value"))
        .await
        .expect("created");
    follower.delete(name("KEY")).await.expect("deleted");
    until(|| pair.claims() == 0).await;
    for key in ["key", "KEY"] {
        let found = leader.get(name(key)).await;
        assert!(matches!(found, Err(StoreError::NotFound)), "{key}");
    }
    assert_eq!(pair.store.violations(), Vec::<String>::new());
}
