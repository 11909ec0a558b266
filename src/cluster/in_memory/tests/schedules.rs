//! Runs the key maintenance for years on a simulated clock.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

/// Longest time by which a rotation or a purge may be late. The maintenance counts whole hours, and
/// wakes up once a minute.
const MAINTENANCE_DELAY_MAX: Duration = Duration::from_secs(HOUR.as_secs() + 60);

/// Starts a keystore with a key that is rotated at this interval. Also returns the times of the
/// rotations.
async fn start_rotating_key(interval_hours: u32) -> (InMemoryKeyStore, mpsc::Receiver<Instant>) {
    let store = InMemoryKeyStore::new(KeyLifecycleSettings {
        rotate_every: interval_hours,
        ..RULES
    })
    .expect("random bytes");
    let (sender, rotations) = mpsc::channel(16);
    let on_rotation = move |_: &str| sender.try_send(Instant::now()).expect("capacity");
    drop(keswick_base::tasks::task::spawn(store.run_key_maintenance(
        Arc::default(),
        OwnChangeRecorder::default(),
        on_rotation,
    )));
    store.create(name("k"), value()).await.expect("created");
    (store, rotations)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: .ci/run runs it"]
async fn rotations_keep_their_interval() {
    for hours in [365 * 24, 1] {
        let start = Instant::now();
        let (_store, mut rotations) = start_rotating_key(hours).await;
        for number in 1..=2 {
            let delay = (rotations.recv().await.expect("a rotation") - start)
                .checked_sub(HOUR * hours * number);
            assert!(
                delay.is_some_and(|delay| delay <= MAINTENANCE_DELAY_MAX),
                "{hours}: {delay:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_removed_key_is_purged_early() {
    // The key is never rotated, because the test ends long before this interval.
    let rotation_hours = 1000;

    // Delete the key at various times within an hour, and around its boundaries.
    for seconds in [0, 1, 1800, 3599, 3600, 3601, 7199] {
        let (store, _rotations) = start_rotating_key(rotation_hours).await;
        sleep(Duration::from_secs(seconds)).await;
        store.delete(name("k")).await.expect("removed");
        let is_kept = || {
            store
                .0
                .raft
                .with_state(|state| state.removed_keys_from("").next().is_some())
        };
        sleep(HOUR * RETENTION_HOURS - Duration::from_millis(1)).await;
        assert!(is_kept(), "{seconds}");
        sleep(MAINTENANCE_DELAY_MAX).await;
        assert!(!is_kept(), "{seconds}");
    }
}
