//! Tries the restore of a snapshot on a scratch state that holds only one key name at a time.
//!
//! This proves that a snapshot can be restored, without the memory for a second copy of all keys.
//! The caller passes the operations of the restore to [`RestoreDryRun::apply`], and calls
//! [`RestoreDryRun::release_keys`] after each key name. [`RestoreDryRun::finish_keys`] then returns
//! the digest with which to end the restore.

use std::mem::take;

use keswick_crypto::at_rest::{ClusterId, FIRST_EPOCH};

use crate::command::{Command, Op, Proposal};
use crate::keys::secrets::SecretUsage;
use crate::level::supported;
use crate::outcome::{Outcome, Rejection};
use crate::record::{Digest32, RootKeyInfo};
use crate::record_map::Map;
use crate::state::State;

/// The restore of a snapshot into an empty cluster that exists only in memory.
pub struct RestoreDryRun<'a> {
    snapshot: &'a State,
    scratch: State,
    /// Number of restored records that were compared with the snapshot, and then dropped.
    compared_count: usize,
}

impl<'a> RestoreDryRun<'a> {
    /// Creates the empty cluster into which `snapshot` is restored.
    ///
    /// # Errors
    ///
    /// [`Rejection`] if the cluster can't be bootstrapped.
    pub fn new(snapshot: &'a State) -> Result<Self, Rejection> {
        // The zeros are placeholders: the restore replaces the cluster ID and the root keys with
        // those of the snapshot.
        let bootstrap = Op::Bootstrap {
            cluster_id: ClusterId([0; 16]),
            root: RootKeyInfo {
                epoch: FIRST_EPOCH,
                key_id: [0; 8],
                check: [0; 32],
            },
            keys_elsewhere: false,
        };

        let mut dry_run = Self {
            snapshot,
            scratch: State::default(),
            compared_count: 0,
        };
        dry_run.apply(vec![bootstrap, Op::RaiseLevel { level: supported() }])?;
        Ok(dry_run)
    }

    /// Applies `ops` as separate proposals.
    ///
    /// # Errors
    ///
    /// The first [`Rejection`] of an operation.
    pub fn apply(&mut self, ops: Vec<Op>) -> Result<(), Rejection> {
        let proposals = ops.into_iter().map(|op| {
            // The state machine remembers the outcomes of the start and end of a restore by request
            // ID, and would take a second operation with such an ID for a repetition. So those two
            // need their own IDs. The outcomes of the other operations are not remembered, so they
            // can share one.
            let request_id = match &op {
                Op::BeginRestore { .. } => 1,
                Op::EndRestore { .. } => 2,
                _ => 0,
            };
            Proposal { request_id, op }
        });

        let (outcomes, _) = self.scratch.apply(&Command {
            proposals: proposals.collect(),
        });
        Outcome::first_rejection(&outcomes)
    }

    /// Compares the restored keys with the snapshot, and frees their memory. Call this after the
    /// last operation for each key name. Attributes stay, because aliases must be unique.
    ///
    /// # Errors
    ///
    /// [`Rejection::DigestMismatch`] if the snapshot lacks a restored record.
    pub fn release_keys(&mut self) -> Result<(), Rejection> {
        let (scratch, snapshot) = (&mut self.scratch, self.snapshot);
        self.compared_count += release(&mut scratch.keys, &snapshot.keys)?
            + release(&mut scratch.versions, &snapshot.versions)?
            + release(&mut scratch.settings, &snapshot.settings)?
            + release(&mut scratch.deleted, &snapshot.deleted)?
            + release(&mut scratch.removed_versions, &snapshot.removed_versions)?;
        // The count and size of the KV secrets are derived from the records that were just dropped.
        scratch.secret_usage = SecretUsage::default();
        Ok(())
    }

    /// Checks that all records of keys were restored, and returns the content digest that the
    /// scratch state must have now. The digest omits these records, which were already compared.
    ///
    /// # Errors
    ///
    /// [`Rejection::DigestMismatch`] if a record was not restored.
    pub fn finish_keys(&self) -> Result<Digest32, Rejection> {
        // Take the records of keys out of a copy of the snapshot, and count them. What remains must
        // equal the scratch state.
        let mut rest = self.snapshot.clone();
        let expected = take(&mut rest.keys).size()
            + take(&mut rest.versions).size()
            + take(&mut rest.settings).size()
            + take(&mut rest.deleted).size()
            + take(&mut rest.removed_versions).size();

        if self.compared_count == expected {
            Ok(rest.content_digest())
        } else {
            Err(Rejection::DigestMismatch)
        }
    }
}

/// Empties `restored`, and returns the number of its records. Fails if `original` lacks one of
/// them.
fn release<T: PartialEq>(restored: &mut Map<T>, original: &Map<T>) -> Result<usize, Rejection> {
    let restored = take(restored);
    let is_original = |(name, record): (&String, &T)| original.get(name) == Some(record);
    if restored.iter().all(is_original) {
        Ok(restored.size())
    } else {
        Err(Rejection::DigestMismatch)
    }
}
