//! Tests with a case-insensitive keystore, in which claims on different spellings refer to the same
//! key.

use super::*;

fn ignoring_case(behavior: StoreBehavior) -> TwoNodeCluster {
    let fixture = TwoNodeCluster::new(behavior);
    fixture.store.ignore_case();
    fixture
}

#[tokio::test(start_paused = true)]
async fn two_nodes_that_race_under_different_spellings_create_each_key_once() {
    let fixture = ignoring_case(StoreBehavior {
        is_atomic: false,
        delay: Duration::from_secs(1),
        fails_one_in: 0,
    });
    let mut races = tokio::task::JoinSet::new();
    for number in 0..100_u64 {
        let [leader, follower] = fixture.coordinated.clone();
        races.spawn(async move {
            let (lower, upper) = (format!("key-{number}"), format!("KEY-{number}"));
            let first = leader.create(name(&lower), value(b"one"));
            let second = follower.create(name(&upper), value(b"other"));
            let (first, second) = futures_util::future::join(first, second).await;
            let created = [first.is_ok(), second.is_ok()];
            assert!(created[0] != created[1], "{number}: {first:?} {second:?}");
        });
    }
    while let Some(race) = races.join_next().await {
        race.expect("one of both creates the key");
    }
    assert_eq!(fixture.store.violations(), Vec::<String>::new());
    until(|| fixture.claims() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_late_creation_does_not_resurrect_a_key_deleted_under_another_spelling() {
    let fixture = ignoring_case(QUICK);
    let [leader, follower] = &fixture.coordinated;
    fixture.abandon_creation("key", b"value").await;
    // The key is stored, so its creation may already have been acknowledged.
    fixture
        .store
        .create(name("key"), value(b"value"))
        .await
        .expect("created");
    follower.delete(name("KEY")).await.expect("deleted");
    until(|| fixture.claims() == 0).await;
    for key in ["key", "KEY"] {
        let found = leader.get(name(key)).await;
        assert!(matches!(found, Err(StoreError::NotFound)), "{key}");
    }
    assert_eq!(fixture.store.violations(), Vec::<String>::new());
}
