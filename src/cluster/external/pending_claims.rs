//! Background task that finishes abandoned changes to an external keystore.
//!
//! A change is abandoned if its node crashed or the keystore did not respond. Its claim then stays
//! in the replicated state.

use std::sync::Weak;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream;
use keswick_base::limits::CLAIMS_INTERVAL;
use keswick_base::name::KeyName;
use keswick_keystore::StoreError;
use keswick_keystore::attempts::RetrySchedule;
use tokio::time::Instant;

use crate::external::coordinated_keystore::CoordinatedKeyStore;
use crate::replica::Replica;

/// Number of abandoned keystore changes that the leader finishes concurrently.
const CLAIMS_CONCURRENCY: usize = 8;

/// Maximum backoff before the leader tries again to finish abandoned keystore changes.
const CLAIMS_BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Time for which followers leave abandoned keystore changes to the leader, which may be unable to
/// reach the keystore.
const FOLLOWER_DELAY: Duration = Duration::from_secs(30);

/// Finishes abandoned keystore changes and releases their locks, until `store` is closed or
/// dropped.
///
/// The leader does this first, and the followers after [`FOLLOWER_DELAY`]. Every node tracks the
/// age of each lock, so that a blocked request knows when to take the lock over.
pub(crate) async fn finish_abandoned_claims<R: Replica>(store: Weak<CoordinatedKeyStore<R>>) {
    let mut attempts = RetrySchedule::new(Instant::now(), CLAIMS_BACKOFF_MAX);
    let mut last_without_overdue = Instant::now();

    loop {
        tokio::time::sleep(CLAIMS_INTERVAL).await;
        let Some(store) = store.upgrade().filter(|store| !store.is_closed()) else {
            return;
        };

        let overdue = store.claims().overdue();
        if overdue.is_empty() {
            last_without_overdue = Instant::now();
        }

        let is_responsible = store.claims().replica().is_leader()
            || last_without_overdue.elapsed() >= FOLLOWER_DELAY;
        if overdue.is_empty() || !is_responsible {
            attempts.record_success();
            continue;
        }
        if !attempts.is_due() {
            continue;
        }

        match finish_all(&store, overdue).await {
            Ok(()) => attempts.record_success(),
            Err(error) => {
                tracing::warn!(%error, "failed to complete pending key changes; will retry");
                attempts.record_failure();
            }
        }
    }
}

/// Finishes the changes whose locks are overdue, several at a time. Stops at the first error,
/// because they all use the same keystore.
async fn finish_all<R: Replica>(
    store: &CoordinatedKeyStore<R>,
    overdue: Vec<(String, u128)>,
) -> Result<(), StoreError> {
    let takeovers = stream::iter(overdue).map(|(name, holder)| async move {
        match KeyName::parse(&name) {
            Some(name) => store.take_over_and_finish(name, holder).await.map(drop),
            None => Ok(()),
        }
    });

    let mut results = takeovers.buffer_unordered(CLAIMS_CONCURRENCY);
    while let Some(result) = results.next().await {
        result?;
    }
    Ok(())
}
