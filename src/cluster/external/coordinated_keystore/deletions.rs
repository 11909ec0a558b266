//! Tracks which keys have been deleted from the external keystore by any node.
//!
//! The replicated state counts deletions, but doesn't store the key names. The names are taken from
//! the [claims](keswick_state_machine::ClaimRecord) that nodes hold while deleting a key: when such
//! a claim disappears, its key counts as deleted. If a claim comes and goes between two looks at
//! the state, only the count shows the deletion, and any key may have been the deleted one.
//!
//! Reads need this knowledge, because a replica of the keystore may still return a deleted key.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use keswick_base::limits::CLAIMS_INTERVAL;
use keswick_keystore::remote::{RecentlyDeletedNames, WasDeleted};
use keswick_state_machine::{PendingKeyChange, RequestId, State};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::CoordinatedKeyStore;
use crate::external::claims::Claims;
use crate::replica::Replica;

/// Keys that any node has deleted recently.
pub(super) struct Deletions {
    seen: Mutex<ObservedDeletions>,
    names: RecentlyDeletedNames,
}

/// The completed and pending deletions as of the last check.
struct ObservedDeletions {
    /// Total number of completed deletions.
    count: u64,
    /// Request IDs of the pending deletions, by key name.
    claims: HashMap<String, RequestId>,
}

impl Deletions {
    /// Creates a tracker that ignores the deletions already counted in `state`.
    pub(super) fn starting_after(state: &State) -> Self {
        Self {
            seen: Mutex::new(ObservedDeletions::of(state)),
            names: RecentlyDeletedNames::default(),
        }
    }

    /// Records the keys that were deleted between the last check and `state`.
    fn record_up_to(&self, state: &State) {
        let mut seen = self.seen.lock();
        // `delete_epoch` is the state's count of deletions. It is below `seen.count` if another
        // thread has already recorded a later state.
        let Some(new_deletions) = state.delete_epoch().checked_sub(seen.count) else {
            return;
        };

        let current = ObservedDeletions::of(state);
        let mut named_deletions = 0;
        for (name, id) in &seen.claims {
            let has_ended = current.claims.get(name) != Some(id);
            if has_ended {
                self.names.add(name);
                named_deletions += 1;
            }
        }
        // The claims of the remaining deletions were never seen, so their names are unknown.
        if new_deletions > named_deletions {
            self.names.add_unnamed();
        }

        *seen = current;
    }

    /// Returns whether the key `name` was deleted recently. First records the deletions in `state`
    /// that the background task has not seen yet.
    pub(super) fn was_deleted(&self, state: &State, name: &str) -> WasDeleted {
        let count = self.seen.lock().count;
        if state.delete_epoch() != count {
            self.record_up_to(state);
        }
        self.names.find(name)
    }
}

impl ObservedDeletions {
    fn of(state: &State) -> Self {
        let claims = state
            .claims()
            .filter(|(_, claim)| claim.change == PendingKeyChange::Delete);
        Self {
            count: state.delete_epoch(),
            claims: claims
                .map(|(name, claim)| (name.to_owned(), claim.request_id))
                .collect(),
        }
    }
}

/// Records deletions after every change to the replicated state, until `store` is dropped. Polling
/// would miss some, because a deletion may hold its lock for only milliseconds.
pub(super) async fn track_deletions<R: Replica>(
    claims: Arc<Claims<R>>,
    deletions: Arc<Deletions>,
    store: Weak<CoordinatedKeyStore<R>>,
) {
    while store.strong_count() > 0 {
        // Read the applied index before the state, so that no wakeup is missed.
        let index = claims.replica().applied_index();
        claims
            .replica()
            .with_state(|state| deletions.record_up_to(state));

        let until = Instant::now() + CLAIMS_INTERVAL;
        if claims.wait_for_change(index, until).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use keswick_state_machine::{ClaimRecord, Command, Op, Proposal};

    use super::*;
    use crate::test_samples;

    /// Test fixture holding the cluster state and the last request ID used.
    struct Log {
        state: State,
        last_request_id: RequestId,
    }

    impl Log {
        fn apply(&mut self, op: Op) -> RequestId {
            self.last_request_id += 1;
            let request_id = self.last_request_id;
            let proposals = vec![Proposal { request_id, op }];
            self.state.apply(&Command { proposals });
            request_id
        }

        fn claim(&mut self, name: &str, change: PendingKeyChange) -> RequestId {
            let claim_record = ClaimRecord {
                request_id: 0,
                holder: 0,
                change,
                created_at: keswick_base::clock::Timestamp::ZERO,
            };
            let name = name.to_owned();
            self.apply(Op::AcquireClaim { name, claim_record })
        }

        fn release(&mut self, name: &str, holder: RequestId) {
            let name = name.to_owned();
            self.apply(Op::ReleaseClaim { name, holder });
        }
    }

    #[tokio::test]
    async fn observed_deletions_are_tracked_by_key_name() {
        let bootstrap_op = test_samples::record_sealer(&[1])
            .bootstrap_op(true)
            .expect("a proposal");
        let mut log = Log {
            state: State::default(),
            last_request_id: 0,
        };
        log.apply(bootstrap_op);
        let deletions = Deletions::starting_after(&log.state);

        // The tracker sees two claims, and then their release. Only one of them is a deletion.
        let copy_holder = log.claim("copied", PendingKeyChange::Copy);
        let deletion_holder = log.claim("seen", PendingKeyChange::Delete);
        deletions.record_up_to(&log.state);
        let earlier = log.state.clone();

        log.release("copied", copy_holder);
        log.release("seen", deletion_holder);
        assert_eq!(deletions.was_deleted(&log.state, "seen"), WasDeleted::Yes);
        assert_eq!(deletions.was_deleted(&log.state, "copied"), WasDeleted::No);

        // An outdated state is ignored.
        deletions.record_up_to(&earlier);
        assert_eq!(deletions.was_deleted(&log.state, "copied"), WasDeleted::No);

        // The tracker never sees this claim, because it is released before the next check.
        let holder = log.claim("missed", PendingKeyChange::Delete);
        log.release("missed", holder);
        assert_eq!(
            deletions.was_deleted(&log.state, "missed"),
            WasDeleted::Perhaps
        );
        assert_eq!(deletions.was_deleted(&log.state, "seen"), WasDeleted::Yes);
    }
}
