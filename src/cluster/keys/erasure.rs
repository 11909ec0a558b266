//! Wipes the keys that were deleted for good from the members' disks, on request.
//!
//! A [removed key](keswick_state_machine::RemovedKeyRecord) or version can still be restored, so it
//! stays on the disks until it expires.

use std::collections::BTreeSet;

use keswick_keystore::StoreError;
use keswick_state_machine::{Op, State, VersionStage};
use keswick_wire::cluster::ErasureSummary;

use crate::error::unavailable;
use crate::keys::keystore::RaftKeyStore;
use crate::replica::Replica;

/// Maximum number of key names in a summary.
const NAMES_MAX: usize = 20;

/// Start of an iteration over all names. The empty name sorts before every other.
const FIRST_NAME: &str = "";

impl<R: Replica> RaftKeyStore<R> {
    /// Makes all members erase deleted and expired keys now, and waits a short time for them.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the request can't be committed.
    pub async fn erase_deleted_keys(&self) -> Result<ErasureSummary, StoreError> {
        self.propose_change(Op::EraseDeletedKeys).await?;
        let state = self.raft.with_state(State::clone);
        let unwiped_members = self.raft.until_wiped().await;

        let summary = self.raft.run_blocking(move || {
            let kept = restorable_names(&state);
            ErasureSummary {
                pending: unwiped_members,
                kept_count: kept.len(),
                kept: kept
                    .into_iter()
                    .take(NAMES_MAX)
                    .map(str::to_owned)
                    .collect(),
            }
        });
        summary.await.map_err(unavailable)
    }
}

/// Returns the names that have a removed key or version which can still be restored.
fn restorable_names(state: &State) -> BTreeSet<&str> {
    // An added key is in use again, so it doesn't wait to be restored.
    let with_removed_key = state
        .removed_keys_from(FIRST_NAME)
        .filter(|(_name, _id, key)| key.stage.added_to().is_none())
        .map(|(name, ..)| name);

    // Single versions can be removed too, also those of a key that is itself removed or added.
    let versions_of_current_keys = state
        .versions_from(FIRST_NAME)
        .map(|(name, _number, version)| (name, version.stage));
    let versions_of_removed_keys = state
        .removed_versions_from(FIRST_NAME)
        .map(|(name, _id, _number, version)| (name, version.stage));
    let with_removed_version = versions_of_current_keys
        .chain(versions_of_removed_keys)
        .filter(|(_, stage)| matches!(stage, VersionStage::Removed { .. }))
        .map(|(name, _)| name);

    with_removed_key.chain(with_removed_version).collect()
}
