//! Rotates the root key while the cluster keeps serving. Every encrypted record is resealed
//! (`keswick_state_machine::root_keys`) with the new key. The old key is then no longer needed.
//!
//! A rotation can be interrupted at any point. Both root keys stay in use as long as any record is
//! encrypted with the old one, and the next attempt continues where this one stopped.

use std::fmt;

use keswick_base::limits::BATCH_BYTES_MAX;
use keswick_crypto::at_rest::{Epoch, RootKeyId};
use keswick_raft::{MemberObjection, MemberRootKeys, ProposeError, RaftHandle};
use keswick_state_machine::{
    Op, Outcome, Rejection, Sealed, State, removed_id, removed_version_id, version_id,
};

use crate::limits::RESEAL_BATCH;
use crate::root_key::records::{CLAIM_KIND, KEY_KIND, open_version, seal_version};
use crate::root_key::seals::{RecordSealer, SealError};

/// Maximum number of passes over all records. Each pass picks up the records created during the
/// previous one.
const RESEAL_ROUNDS_MAX: usize = 16;

/// Result of a root key rotation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RootRotationResult {
    /// Epoch of the new root key.
    pub epoch: Epoch,
    /// ID of the new root key.
    pub key_id: RootKeyId,
    /// Number of records that were re-encrypted.
    pub resealed: u64,
}

/// A root key rotation did not start or did not finish.
#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    /// The first configured root key is already the active one.
    #[error(
        "root key {0} is already the active one. If it is the new key, the rotation is complete: \
         save a snapshot with 'kes cluster snapshot save FILE'. Otherwise put the new root key \
         first in `cluster.root_key` of every node, reload them, and try again"
    )]
    NothingNew(RootKeyId),
    /// These members did not respond, so their root keys are unknown.
    #[error(
        "no response from: {}; start these nodes, or remove them with 'kes cluster remove', and \
         try again",
        .0.join(", ")
    )]
    Unreachable(Vec<String>),
    /// Some members lack the new root key, and could not decrypt records encrypted with it.
    #[error(
        "root key {key_id} not configured on: {}; add the key below the current one in \
         `cluster.root_key` there, enter its key shares if it has any, reload these nodes (step 2 \
         of 'Rotate the root key' in the documentation), and try again",
        nodes.join(", ")
    )]
    NotEverywhere {
        /// The new root key.
        key_id: RootKeyId,
        /// Names of the members that lack the key.
        nodes: Vec<String>,
    },
    /// The members disagree on which root key is listed first in their configuration.
    #[error(
        "the first root key is not the same on all nodes: {0}; write the new root key first in \
         `cluster.root_key` of every node, reload the nodes (step 3 of 'Rotate the root key' in \
         the documentation), and try again"
    )]
    DifferentFirst(PreferredRootKeys),
    /// The new root key was used before, and has already been rotated out.
    #[error(
        "root key {key_id} was replaced by a rotation, and root key {active} is the active one; \
         write the active one first in `cluster.root_key` of every node and reload them, or return \
         to the former key with 'kes cluster root-key rotate --allow-former-key'"
    )]
    Former {
        /// The former root key.
        key_id: RootKeyId,
        /// The active root key.
        active: RootKeyId,
    },
    /// A member objects to any step that can't be undone.
    #[error(transparent)]
    Objection(#[from] MemberObjection),
    /// Another rotation is in progress.
    #[error("a root key rotation is already in progress")]
    Busy,
    /// A record cannot be decrypted or encrypted.
    #[error(transparent)]
    Seal(#[from] SealError),
    /// The cluster did not commit a change.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// Records encrypted with the old root key kept appearing in every pass.
    #[error("new records are still being encrypted with the old root key; run the rotation again")]
    Unfinished,
}

/// Each member's preferred root key, which is the first in its configuration. A rotation uses the
/// key preferred by the member that receives the request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PreferredRootKeys {
    /// Each preferred root key, with the names of the members that prefer it.
    members: Vec<(RootKeyId, Vec<String>)>,
    active: Option<RootKeyId>,
}

impl PreferredRootKeys {
    fn of(members: &[MemberRootKeys], active: Option<RootKeyId>) -> Self {
        let mut preferred: Vec<(RootKeyId, Vec<String>)> = Vec::new();
        for member in members {
            let Some(first) = member.loaded.as_ref().and_then(|keys| keys.first()) else {
                continue;
            };
            match preferred.iter_mut().find(|(key_id, _)| key_id == first) {
                Some((_, names)) => names.push(member.name.clone()),
                None => preferred.push((*first, vec![member.name.clone()])),
            }
        }

        Self {
            members: preferred,
            active,
        }
    }
}

impl fmt::Display for PreferredRootKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, (key_id, names)) in self.members.iter().enumerate() {
            let separator = if number == 0 { "" } else { ", " };
            let active = if self.active == Some(*key_id) {
                " (active)"
            } else {
                ""
            };
            write!(f, "{separator}{key_id}{active} on {}", names.join(" and "))?;
        }
        Ok(())
    }
}

/// Rotates to this node's first configured root key. Rotating back to a previously used key
/// requires `allow_former`.
pub(crate) async fn rotate(
    raft: &RaftHandle,
    seals: &RecordSealer,
    allow_former: bool,
) -> Result<RootRotationResult, RotationError> {
    let key_id = seals.keyring().preferred().id();

    // The members keep a list of the root keys that the cluster has used, to detect a return to a
    // former key. Add the active key first, because a cluster that is only seconds old may not have
    // recorded it yet.
    raft.root_keys().record_root_keys().await;

    let (objection, members) = tokio::join!(
        raft.recovery().check_objections(),
        raft.root_keys().root_keys_of_members()
    );
    objection?;
    let active = |state: &State| state.current_root().map(|root| RootKeyId(root.key_id));
    check_members(&members, key_id, raft.local().with_state(active))?;

    raft.reads()
        .read_barrier()
        .await
        .map_err(ProposeError::from)?;

    let is_forbidden_reuse = !allow_former && is_used(&members, key_id);
    if let Some(begin) = raft
        .local()
        .with_state(|state| start_rotation_op(state, seals, key_id, is_forbidden_reuse))?
    {
        raft.writes().propose(begin).await?;
    }

    let mut resealed = 0;
    for _ in 0..RESEAL_ROUNDS_MAX {
        for next_batch in RESEAL_BATCH_FNS {
            resealed += reseal_all(raft, seals, next_batch).await?;
        }

        // Try to end the rotation. The state machine rejects that while any record still uses an
        // older root key.
        let (epoch, key_id) = raft
            .local()
            .with_state(|state| match state.current_root() {
                Some(root) => Ok((root.epoch, RootKeyId(root.key_id))),
                None => Err(SealError::NotBootstrapped),
            })?;

        match raft.writes().propose(Op::EndRootRotation { epoch }).await {
            Ok(_) => {
                // Wait for all members, because the operator will remove the old root key next.
                // Each member needs that key until it has applied this entry.
                raft.peers().until_applied_by_all().await;
                raft.root_keys().record_root_keys().await;
                return Ok(RootRotationResult {
                    epoch,
                    key_id,
                    resealed,
                });
            }
            // A record was created with the old root key after this pass had already scanned past
            // its name.
            Err(ProposeError::Rejected(Rejection::RecordsOfOlderEpoch)) => {}
            Err(error) => return Err(error.into()),
        }
    }

    Err(RotationError::Unfinished)
}

/// Returns whether any member knows that the cluster uses or has used the root key `key_id`.
fn is_used(members: &[MemberRootKeys], key_id: RootKeyId) -> bool {
    members.iter().any(|member| member.used.contains(&key_id))
}

fn names_where(
    members: &[MemberRootKeys],
    predicate: impl Fn(&MemberRootKeys) -> bool,
) -> Vec<String> {
    members
        .iter()
        .filter(|member| predicate(member))
        .map(|member| member.name.clone())
        .collect()
}

/// Checks that all members have `key_id` as their first configured root key.
fn check_members(
    members: &[MemberRootKeys],
    key_id: RootKeyId,
    active: Option<RootKeyId>,
) -> Result<(), RotationError> {
    let unresponsive = names_where(members, |member| member.loaded.is_none());
    if !unresponsive.is_empty() {
        return Err(RotationError::Unreachable(unresponsive));
    }

    let nodes = names_where(members, |member| {
        member
            .loaded
            .as_ref()
            .is_none_or(|keys| !keys.contains(&key_id))
    });
    // `NotEverywhere` advises adding the key to the members that lack it. That is wrong for a key
    // that an earlier rotation has replaced: the mistake is then on the member that lists it first,
    // which `DifferentFirst` shows.
    let is_former = active != Some(key_id) && is_used(members, key_id);
    if !nodes.is_empty() && !is_former {
        return Err(RotationError::NotEverywhere { key_id, nodes });
    }

    let preferred = PreferredRootKeys::of(members, active);
    match preferred.members.as_slice() {
        [(first, _)] if *first == key_id && nodes.is_empty() => Ok(()),
        _ => Err(RotationError::DifferentFirst(preferred)),
    }
}

/// Builds the operation that starts a rotation to `key_id`. Returns `None` if that rotation has
/// already started and only needs resuming.
///
/// `is_forbidden_reuse` means that the cluster has used `key_id` before, and the operator has not
/// allowed a return to it.
fn start_rotation_op(
    state: &State,
    seals: &RecordSealer,
    key_id: RootKeyId,
    is_forbidden_reuse: bool,
) -> Result<Option<Op>, RotationError> {
    let current = state.current_root().ok_or(SealError::NotBootstrapped)?;
    let active = RootKeyId(current.key_id);
    if key_id == active {
        // The state keeps the old root key until the rotation has ended.
        let is_finished = state.roots().len() == 1;
        return if is_finished {
            Err(RotationError::NothingNew(active))
        } else {
            Ok(None)
        };
    }
    if is_forbidden_reuse {
        return Err(RotationError::Former { key_id, active });
    }

    Ok(Some(seals.next_root_key_op(state, key_id)?))
}

/// A batch of re-encryption operations, and the name or record ID at which the next batch starts.
/// That position is `None` after the last batch.
pub(crate) type Batch = (Vec<Op>, Option<String>);

/// Builds the next batch that re-encrypts records of one kind, starting at the given position. The
/// empty string starts at the first record.
type ResealBatchFn = fn(&State, &RecordSealer, &str) -> Result<Batch, SealError>;

/// One batch function for each kind of encrypted record.
pub(crate) const RESEAL_BATCH_FNS: [ResealBatchFn; 5] = [
    keys_batch,
    versions_batch,
    removed_batch,
    removed_versions_batch,
    claims_batch,
];

/// Re-encrypts all records of one type, batch by batch, and returns how many were re-encrypted.
async fn reseal_all(
    raft: &RaftHandle,
    seals: &RecordSealer,
    batch: impl Fn(&State, &RecordSealer, &str) -> Result<Batch, SealError>,
) -> Result<u64, RotationError> {
    let mut resealed = 0;
    let mut start = String::new();
    loop {
        let (ops, next) = raft
            .local()
            .with_state(|state| batch(state, seals, &start))?;
        for outcome in raft.writes().propose_batch(ops).await? {
            match outcome {
                Outcome::Done => resealed += 1,
                // Skip a record that was deleted or re-encrypted concurrently. If it still uses an
                // older root key, the next pass handles it.
                Outcome::Rejected(_) => {}
                other => return Err(ProposeError::unexpected(&other).into()),
            }
        }

        match next {
            Some(next) => start = next,
            None => return Ok(resealed),
        }
    }
}

/// Returns whether a batch has enough operations for one log entry.
fn is_full(ops: &[Op]) -> bool {
    ops.len() >= RESEAL_BATCH || ops.iter().map(Op::size_hint).sum::<usize>() >= BATCH_BYTES_MAX
}

/// Builds a batch that re-encrypts the keys that use an older root key. This covers the first
/// version of each key, which the key's own record holds.
///
/// Each operation carries the digest of the old ciphertext (`expected`), so that it is rejected if
/// the record has changed in the meantime.
fn keys_batch(state: &State, seals: &RecordSealer, start: &str) -> Result<Batch, SealError> {
    let current = state
        .current_root()
        .ok_or(SealError::NotBootstrapped)?
        .epoch;

    let mut ops = Vec::new();
    for (name, record) in state.keys_from(start) {
        if is_full(&ops) {
            return Ok((ops, Some(name.to_owned())));
        }

        for version in &record.versions {
            if version.sealed.epoch() == Some(current) {
                continue;
            }

            let value = seals.open(state, KEY_KIND, name, &version.sealed)?;
            let sealed = seals.seal(state, KEY_KIND, name, value.expose())?;
            ops.push(Op::Reseal {
                name: name.to_owned(),
                version: version.version,
                expected: version.sealed.digest(),
                sealed: Sealed::from(sealed),
            });
        }
    }

    Ok((ops, None))
}

/// Builds a batch that re-encrypts key versions that use an older root key. First versions are
/// handled by `keys_batch`.
fn versions_batch(state: &State, seals: &RecordSealer, start: &str) -> Result<Batch, SealError> {
    let current = state
        .current_root()
        .ok_or(SealError::NotBootstrapped)?
        .epoch;

    let mut ops = Vec::new();
    for (name, number, version) in state.versions_from(start) {
        // An erased version has no ciphertext.
        if version.sealed.is_empty() || version.sealed.epoch() == Some(current) {
            continue;
        }
        if is_full(&ops) {
            return Ok((ops, Some(version_id(name, number))));
        }

        let value = open_version(seals, state, name, number, &version.sealed)?;
        ops.push(Op::Reseal {
            name: name.to_owned(),
            version: number,
            expected: version.sealed.digest(),
            sealed: seal_version(seals, state, name, number, &value)?,
        });
    }

    Ok((ops, None))
}

/// Builds a batch that re-encrypts the removed keys that use an older root key. Several can share a
/// name, so `key` is the ID of one.
fn removed_batch(state: &State, seals: &RecordSealer, start: &str) -> Result<Batch, SealError> {
    let current = state
        .current_root()
        .ok_or(SealError::NotBootstrapped)?
        .epoch;

    let mut ops = Vec::new();
    for (name, key, deleted) in state.removed_keys_from(start) {
        if is_full(&ops) {
            return Ok((ops, Some(removed_id(name, key))));
        }

        for version in &deleted.key.versions {
            if version.sealed.epoch() == Some(current) {
                continue;
            }

            let value = seals.open(state, KEY_KIND, name, &version.sealed)?;
            let sealed = seals.seal(state, KEY_KIND, name, value.expose())?;
            ops.push(Op::ResealRemoved {
                name: name.to_owned(),
                key,
                version: version.version,
                expected: version.sealed.digest(),
                sealed: Sealed::from(sealed),
            });
        }
    }

    Ok((ops, None))
}

/// Builds a batch that re-encrypts removed keys' versions that still use an older root key.
fn removed_versions_batch(
    state: &State,
    seals: &RecordSealer,
    start: &str,
) -> Result<Batch, SealError> {
    let current = state
        .current_root()
        .ok_or(SealError::NotBootstrapped)?
        .epoch;

    let mut ops = Vec::new();
    for (name, key, number, version) in state.removed_versions_from(start) {
        if version.sealed.is_empty() || version.sealed.epoch() == Some(current) {
            continue;
        }
        if is_full(&ops) {
            return Ok((ops, Some(removed_version_id(name, key, number))));
        }

        let value = open_version(seals, state, name, number, &version.sealed)?;
        ops.push(Op::ResealRemoved {
            name: name.to_owned(),
            key,
            version: number,
            expected: version.sealed.digest(),
            sealed: seal_version(seals, state, name, number, &value)?,
        });
    }

    Ok((ops, None))
}

/// Builds a batch that re-encrypts the key values in [claims](keswick_state_machine::ClaimRecord)
/// that use an older root key.
///
/// A claim can hold the value of a key that is still to be written to the external keystore.
pub(crate) fn claims_batch(
    state: &State,
    seals: &RecordSealer,
    start: &str,
) -> Result<Batch, SealError> {
    let current = state
        .current_root()
        .ok_or(SealError::NotBootstrapped)?
        .epoch;

    let mut ops = Vec::new();
    for (name, claim) in state.claims().skip_while(|(name, _)| *name < start) {
        let Some(old) = claim.sealed().filter(|old| old.epoch() != Some(current)) else {
            continue;
        };
        if is_full(&ops) {
            return Ok((ops, Some(name.to_owned())));
        }

        let value = seals.open(state, CLAIM_KIND, name, old)?;
        let sealed = seals.seal(state, CLAIM_KIND, name, value.expose())?;
        ops.push(Op::ResealClaim {
            name: name.to_owned(),
            expected: old.digest(),
            sealed: Sealed::from(sealed),
        });
    }

    Ok((ops, None))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_samples;

    const OLD: RootKeyId = RootKeyId([0xaa; 8]);
    const NEW: RootKeyId = RootKeyId([0xbb; 8]);

    fn member(name: &str, loaded: &[RootKeyId], used: &[RootKeyId]) -> MemberRootKeys {
        MemberRootKeys {
            name: name.to_owned(),
            loaded: Some(loaded.to_vec()),
            used: used.to_vec(),
        }
    }

    /// Returns the error message for a rotation request sent to the first member, or `None` if the
    /// request is accepted.
    fn refusal(members: &[MemberRootKeys], active: RootKeyId) -> Option<String> {
        let loaded = members[0]
            .loaded
            .as_ref()
            .expect("the first member has responded");
        check_members(members, loaded[0], Some(active))
            .err()
            .map(|error| error.to_string())
    }

    #[test]
    fn a_rotation_needs_the_same_first_root_key_on_all_members() {
        let ready = |name| member(name, &[NEW, OLD], &[OLD]);
        let not_updated = member("c", &[OLD, NEW], &[OLD]);
        assert_eq!(refusal(&[ready("a"), ready("b")], OLD), None);
        let expected = "the first root key is not the same on all nodes: bbbbbbbbbbbbbbbb on a and \
                        b, aaaaaaaaaaaaaaaa (active) on c; write the new root key first";
        let refused = refusal(&[ready("a"), ready("b"), not_updated.clone()], OLD);
        assert!(
            refused
                .as_ref()
                .is_some_and(|text| text.starts_with(expected)),
            "{refused:?}"
        );
        let refused = refusal(&[not_updated, ready("a")], OLD);
        assert!(refused.is_some_and(|text| text.contains("(active) on c, bbbbbbbbbbbbbbbb on a;")));
    }

    #[test]
    fn members_that_lack_the_new_root_key_or_do_not_respond_are_named() {
        let ready = member("a", &[NEW, OLD], &[OLD]);
        let lacking = member("b", &[OLD], &[OLD]);
        let refused = refusal(&[ready.clone(), lacking.clone()], OLD);
        assert!(refused.is_some_and(|text| text.contains("not configured on: b;")));
        let unresponsive = MemberRootKeys {
            loaded: None,
            ..lacking
        };
        let refused = refusal(&[ready, unresponsive], OLD);
        assert!(refused.is_some_and(|text| text.starts_with("no response from: b;")));
    }

    #[test]
    fn only_the_beginning_of_a_rotation_needs_permission_for_a_former_root_key() {
        let (former, active) = (
            test_samples::root_key(1).id(),
            test_samples::root_key(2).id(),
        );
        let seals = test_samples::record_sealer(&[1, 2]);
        let mut state = test_samples::bootstrapped(&test_samples::record_sealer(&[2]));
        let begin = |state: &State, key_id, is_forbidden_reuse| {
            start_rotation_op(state, &seals, key_id, is_forbidden_reuse)
        };
        assert!(matches!(
            begin(&state, active, true),
            Err(RotationError::NothingNew(_))
        ));
        assert!(matches!(
            begin(&state, former, true),
            Err(RotationError::Former { .. })
        ));
        let allowed = begin(&state, former, false).expect("allowed");
        test_samples::apply(&mut state, 2, allowed.expect("a proposal"));
        // An interrupted rotation continues.
        assert!(matches!(begin(&state, former, true), Ok(None)));
    }

    /// One node still lists the old root key first after an earlier rotation. The error must not
    /// advise adding that key back to the other nodes.
    #[test]
    fn the_error_does_not_advise_adding_a_former_root_key() {
        let not_updated = member("c", &[OLD, NEW], &[OLD, NEW]);
        let refused = refusal(&[not_updated, member("a", &[NEW], &[])], NEW);
        let expected = "aaaaaaaaaaaaaaaa on c, bbbbbbbbbbbbbbbb (active) on a;";
        assert!(refused.is_some_and(|text| text.contains(expected)));
    }
}
