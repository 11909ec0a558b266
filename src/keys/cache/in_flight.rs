//! Tracks key loads in flight, so that concurrent requests for a key share one load.
//!
//! A load is *detached* when its result may be outdated, for example because a client has changed
//! the key since the load began. No new request joins a detached load, and its result is not
//! cached.

use std::collections::HashMap;
use std::sync::Arc;

use keswick_crypto::version_mark::FIRST_VERSION;
use tokio::sync::watch;

use super::entry::CachedKey;
use super::handle::LoadError;

/// The result of loading a key.
pub(super) type LoadResult = Result<Arc<CachedKey>, LoadError>;

/// Channel that receives the result of a load. It closes without a result if the load is aborted.
pub(super) type LoadResultReceiver = watch::Receiver<Option<LoadResult>>;

/// The key loads in flight.
#[derive(Default)]
pub(super) struct InFlightLoads {
    /// The loads that new requests can join, by key name.
    attached: HashMap<Box<str>, InFlightLoad>,
    /// Number of loads in flight, including detached ones.
    in_progress: usize,
    next_id: u64,
}

struct InFlightLoad {
    /// Distinguishes this load from earlier and later loads of the same key.
    id: u64,
    /// Generation of the keystore that the load reads. It changes when the keystore is replaced.
    generation: u64,
    /// Key version to load. All earlier versions are loaded too.
    wanted: u32,
    outcome: LoadResultReceiver,
}

impl InFlightLoads {
    /// Returns an in-flight load that can serve a request for version `wanted` of the key `name`,
    /// if any.
    ///
    /// A request for the first version never joins a load for a later version. A cluster node that
    /// lacks the later version must catch up with the leader, which fails without a quorum. The
    /// first version can still be read from the node's own copy.
    pub(super) fn join(
        &self,
        name: &str,
        generation: u64,
        wanted: u32,
    ) -> Option<LoadResultReceiver> {
        let load = self.attached.get(name)?;
        let is_same_kind = (load.wanted == FIRST_VERSION) == (wanted == FIRST_VERSION);
        let can_serve = load.generation == generation && is_same_kind && load.wanted >= wanted;
        can_serve.then(|| load.outcome.clone())
    }

    /// Registers a new key load and returns its ID. It supersedes any earlier load of the same key,
    /// which new requests can no longer join.
    pub(super) fn start(
        &mut self,
        name: &str,
        generation: u64,
        wanted: u32,
        outcome: LoadResultReceiver,
    ) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        self.in_progress += 1;

        let load = InFlightLoad {
            id,
            generation,
            wanted,
            outcome,
        };
        self.attached.insert(name.into(), load);
        id
    }

    /// Unregisters a key load. Returns `false` if the load is outdated or was superseded, in which
    /// case its result must not be cached.
    pub(super) fn end(&mut self, name: &str, id: u64) -> bool {
        self.in_progress = self.in_progress.saturating_sub(1);
        let is_attached = self.attached.get(name).is_some_and(|load| load.id == id);
        if is_attached {
            self.attached.remove(name);
        }
        is_attached
    }

    /// Marks any in-flight load of the key `name` as outdated. New requests can't join it, and its
    /// result is not cached.
    pub(super) fn detach(&mut self, name: &str) {
        self.attached.remove(name);
    }

    /// Marks in-flight loads as outdated if their key name matches `name`, ignoring case.
    pub(super) fn detach_ignoring_case(&mut self, name: &str) {
        self.attached
            .retain(|key_name, _| !key_name.eq_ignore_ascii_case(name));
    }

    /// Marks all in-flight loads as outdated, so that their results are not cached.
    pub(super) fn detach_all(&mut self) {
        self.attached.clear();
    }

    /// Returns the number of in-flight key loads, including outdated ones.
    pub(super) fn in_progress(&self) -> usize {
        self.in_progress
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_for_the_first_version_does_not_join_a_load_of_a_later_one() {
        let mut loads = InFlightLoads::default();
        let (_outcome, receiver) = watch::channel(None);
        let generation = 0;
        loads.start("key", generation, 3, receiver);

        assert!(loads.join("key", generation, 1).is_none());
        assert!(loads.join("key", generation, 2).is_some());
        assert!(loads.join("key", generation, 4).is_none());
    }
}
