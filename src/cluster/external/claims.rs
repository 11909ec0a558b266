//! Acquires and releases [claims](keswick_state_machine::ClaimRecord), which are limited in time.
//!
//! A claim is stored in the replicated state ([`ClaimRecord`]), so only one node can hold it. The
//! holder may use its claim during the *claim lease*, which lasts for [`CLAIM_LEASE`] after it has
//! proposed the claim. Another node may take the claim over once it has seen the same holder for
//! [`CLAIM_TAKEOVER_AFTER`], which is longer. Each node measures these durations locally, so clocks
//! need not be synchronized.
//!
//! The claim for a key creation also stores the new key, encrypted with the cluster's root key, so
//! that another node can finish the creation.
//!
//! No claims are granted while a [migration](keswick_state_machine::Migration) is starting or
//! ending.

use std::collections::HashMap;
use std::future::Future;

use keswick_keystore::StoreError;
use keswick_keystore::quota::RetryLater;
use keswick_raft::{ClusterError, ProposeError, request_id};
use keswick_state_machine::{ClaimRecord, KeyLocation, Op, Outcome, Rejection, RequestId, State};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::error::{TIMED_OUT, cluster_unavailable, propose_error, timeout_error};
use crate::limits::{CLAIM_LEASE, CLAIM_TAKEOVER_AFTER};
use crate::replica::Replica;

/// Exclusive lock on a key name in the external keystore. Only its holder may change the key.
pub(crate) struct HeldClaim {
    name: String,
    holder: RequestId,
    /// End of the lease, after which the holder must not call the keystore.
    until: Instant,
}

impl HeldClaim {
    /// Creates a [claim](keswick_state_machine::ClaimRecord) for a new proposal. The lease starts
    /// now, because the proposal may commit immediately.
    fn begin(name: &str) -> Result<Self, ProposeError> {
        Ok(Self {
            name: name.to_owned(),
            holder: request_id()?,
            until: Instant::now() + CLAIM_LEASE,
        })
    }

    /// Returns the request ID that identifies the lock holder.
    pub(crate) fn holder(&self) -> RequestId {
        self.holder
    }

    /// Runs a keystore operation, and fails if the lock's lease expires before it completes.
    pub(crate) async fn run_within_lease<T>(
        &self,
        call: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        // Check the lease first: `timeout_at` would start the call even after the deadline.
        if Instant::now() >= self.until {
            return Err(timeout_error());
        }

        let result = tokio::time::timeout_at(self.until, call).await;
        // A keystore that throttles its clients can delay the call beyond the lease. Mark the
        // timeout as `RetryLater`, so that a migration waits and copies the key again.
        result.unwrap_or_else(|_elapsed| Err(cluster_unavailable(RetryLater(TIMED_OUT.to_owned()))))
    }
}

/// The current holder of a key name lock, and when this node first saw it.
struct HolderFirstSeen {
    holder: RequestId,
    since: Instant,
}

/// Acquires and releases claims for this node.
pub(crate) struct Claims<R> {
    replica: R,
    /// When this node first saw each lock's current holder, by key name. An entry is dropped after
    /// its lock is released.
    sightings: Mutex<HashMap<String, HolderFirstSeen>>,
}

impl<R: Replica> Claims<R> {
    pub(crate) fn new(replica: R) -> Self {
        Self {
            replica,
            sightings: Mutex::default(),
        }
    }

    pub(crate) fn replica(&self) -> &R {
        &self.replica
    }

    /// Returns the claim on a key name, if this node knows of one.
    pub(crate) fn find(&self, name: &str) -> Option<ClaimRecord> {
        self.replica
            .with_state(|state| state.claim_record(name).cloned())
    }

    /// Tries to lock a key name. Returns `None` if another request holds the lock.
    ///
    /// Waits indefinitely while a migration is starting or ending, so the caller must apply a
    /// timeout.
    pub(crate) async fn try_claim(
        &self,
        name: &str,
        claim_record: ClaimRecord,
    ) -> Result<Option<HeldClaim>, ProposeError> {
        loop {
            let index_before_proposal = self.replica.applied_index();
            let claim = HeldClaim::begin(name)?;
            let op = Op::AcquireClaim {
                name: name.to_owned(),
                claim_record: claim_record.clone(),
            };

            match self.replica.propose(claim.holder, op).await {
                // `own` is `false` if the name was already locked by another request.
                Ok(Outcome::Claimed { own }) => return Ok(own.then_some(claim)),
                Ok(other) => return Err(ProposeError::unexpected(&other)),
                // A migration that is starting or ending grants no new locks.
                Err(ProposeError::Rejected(Rejection::Paused)) => {
                    self.wait_until_not_paused(index_before_proposal).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until no migration is starting or ending, so that the cluster grants key name locks
    /// again. Only a log entry after `index` can change that.
    async fn wait_until_not_paused(&self, mut index: u64) -> Result<(), ProposeError> {
        let is_paused = |state: &State| match state.key_location() {
            // A migration is *draining* while it starts or ends: it waits for the existing locks.
            KeyLocation::Migrating(migration) => migration.step.is_draining(),
            KeyLocation::InCluster | KeyLocation::Elsewhere => false,
        };

        loop {
            // Read the index before the state, so that the wait below misses no entry.
            index = self.replica.applied_index().max(index);
            if !self.replica.with_state(is_paused) {
                return Ok(());
            }

            // The wait fails only if this node will never apply another entry.
            if !self.replica.wait_for_applied(index.saturating_add(1)).await {
                return Err(ClusterError::NotMember.into());
            }
        }
    }

    /// Takes over the lock on a key name from `holder`. Returns `None` if `holder` no longer holds
    /// the lock.
    pub(crate) async fn take_over(
        &self,
        name: &str,
        holder: RequestId,
    ) -> Result<Option<HeldClaim>, StoreError> {
        let claim = HeldClaim::begin(name).map_err(propose_error)?;
        let name = name.to_owned();
        let op = Op::TakeOverClaim { name, holder };

        match self.replica.propose(claim.holder, op).await {
            Ok(Outcome::Claimed { .. }) => Ok(Some(claim)),
            Err(ProposeError::Rejected(Rejection::Changed | Rejection::NotFound)) => Ok(None),
            Ok(other) => Err(propose_error(ProposeError::unexpected(&other))),
            Err(error) => Err(propose_error(error)),
        }
    }

    /// Releases a key name lock. Returns `false` if another node has taken it over.
    pub(crate) async fn release(&self, claim: &HeldClaim) -> Result<bool, StoreError> {
        let id = request_id().map_err(propose_error)?;
        let name = claim.name.clone();
        let holder = claim.holder;

        match self
            .replica
            .propose(id, Op::ReleaseClaim { name, holder })
            .await
        {
            Ok(_) => Ok(true),
            Err(ProposeError::Rejected(Rejection::Changed | Rejection::NotFound)) => Ok(false),
            Err(error) => Err(propose_error(error)),
        }
    }

    /// Re-reads a lock that this node holds, or returns `None` if another node has taken it over.
    /// The record may have changed, because a rotation of the root key re-encrypts the new key in
    /// it.
    pub(crate) fn held_record(&self, claim: &HeldClaim) -> Option<ClaimRecord> {
        let record = self.find(&claim.name);
        record.filter(|record| record.holder == claim.holder)
    }

    /// Returns when the lock on a key name may be taken over from `holder`. The first call for each
    /// holder starts the timer.
    pub(crate) fn overdue_at(&self, name: &str, holder: RequestId) -> Instant {
        let mut sightings = self.sightings.lock();
        let since = match sightings.get(name) {
            Some(sighting) if sighting.holder == holder => sighting.since,
            _ => {
                let since = Instant::now();
                let sighting = HolderFirstSeen { holder, since };
                sightings.insert(name.to_owned(), sighting);
                since
            }
        };

        since + CLAIM_TAKEOVER_AFTER
    }

    /// Returns the name and the holder of each lock that is old enough to be taken over. Also
    /// starts the takeover timer for new locks, and stops tracking released ones.
    pub(crate) fn overdue(&self) -> Vec<(String, RequestId)> {
        let state = self.replica.with_state(State::clone);
        self.sightings
            .lock()
            .retain(|name, _| state.claim_record(name).is_some());

        let now = Instant::now();
        state
            .claims()
            .filter(|(name, claim)| self.overdue_at(name, claim.holder) <= now)
            .map(|(name, claim)| (name.to_owned(), claim.holder))
            .collect()
    }

    /// Waits until this node applies a log entry after `index`, or until the time `until`. Both
    /// count as success. Fails only if the node is shutting down.
    pub(crate) async fn wait_for_change(
        &self,
        index: u64,
        until: Instant,
    ) -> Result<(), StoreError> {
        let applied = self.replica.wait_for_applied(index.saturating_add(1));
        match tokio::time::timeout_at(until, applied).await {
            Ok(true) | Err(_) => Ok(()),
            Ok(false) => Err(cluster_unavailable("this node is shutting down")),
        }
    }
}
