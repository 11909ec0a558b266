//! Turns the cluster's copies of keys into removed keys, which an operator can restore for a while.
//! A forced roll-back does that with the keys that it has not found in the external keystore.
//!
//! A copy can be changed only under a [claim](keswick_state_machine::ClaimRecord) on its name. One
//! log entry acquires the claim, removes the copy and releases the claim. A crash therefore leaves
//! no claim behind, which only the external keystore could settle.

use keswick_base::clock::Timestamp;
use keswick_base::limits::BATCH_PROPOSALS_MAX;
use keswick_keystore::StoreError;
use keswick_raft::{ProposeError, new_proposals, request_id};
use keswick_state_machine::{
    ClaimRecord, KEPT_AFTER_MIGRATION_HOURS, Op, PendingKeyChange, Proposal, RequestId, State,
};

use crate::error::{propose_error, unavailable};
use crate::replica::Replica;

/// Maximum number of keys in one call of [`remove_copies`]. Each needs three proposals.
pub(super) const KEYS_PER_REMOVAL_MAX: usize = BATCH_PROPOSALS_MAX / 3;

/// Result of [`remove_copies`].
#[derive(Default)]
pub(super) struct Removal {
    /// Names of the keys that can now be restored.
    pub(super) restorable: Vec<String>,
    /// Names of the keys that the cluster could not keep, for example for lack of space.
    pub(super) not_kept: Vec<String>,
}

/// Removes the cluster's copies of the keys `names`. Skips the names that have no copy.
pub(super) async fn remove_copies(
    replica: &impl Replica,
    names: &[&str],
) -> Result<Removal, StoreError> {
    replica.read_barrier().await.map_err(unavailable)?;
    let before = replica.with_state(State::clone);
    let copies = names
        .iter()
        .filter_map(|name| Some((*name, before.key(name)?.request_id)))
        .collect::<Vec<_>>();

    let mut proposals = Vec::new();
    for (name, _) in &copies {
        let holder = before.claim_record(name).map(|claim| claim.holder);
        proposals.extend(removal_proposals(name, holder).map_err(propose_error)?);
    }
    if !proposals.is_empty() {
        replica
            .propose_batch_with_ids(proposals)
            .await
            .map_err(propose_error)?;
        replica.read_barrier().await.map_err(unavailable)?;
    }

    // Judge by the state, because a removal also succeeds if there is no space to keep the key.
    let mut removal = Removal::default();
    for (name, id) in copies {
        if replica.with_state(|state| state.removed_record(name, id).is_some()) {
            removal.restorable.push(name.to_owned());
        } else {
            removal.not_kept.push(name.to_owned());
        }
    }
    Ok(removal)
}

/// Returns the proposals that remove the copy `name`. If a pending change has claimed the name,
/// they use the claim of its `holder`, because that change may wait for a keystore that is lost.
fn removal_proposals(name: &str, holder: Option<RequestId>) -> Result<Vec<Proposal>, ProposeError> {
    let now = Timestamp::now();
    let remove = |holder| Op::RemoveCopy {
        holder,
        name: name.to_owned(),
        deleted_at: now,
        hours: KEPT_AFTER_MIGRATION_HOURS,
    };
    if let Some(holder) = holder {
        return new_proposals([remove(holder)]);
    }

    let holder = request_id()?;
    let acquire = Op::AcquireClaim {
        name: name.to_owned(),
        claim_record: ClaimRecord {
            request_id: holder,
            holder,
            change: PendingKeyChange::Copy,
            created_at: now,
        },
    };
    let release = Op::ReleaseClaim {
        name: name.to_owned(),
        holder,
    };

    let mut proposals = vec![Proposal {
        request_id: holder,
        op: acquire,
    }];
    proposals.extend(new_proposals([remove(holder), release])?);
    Ok(proposals)
}
