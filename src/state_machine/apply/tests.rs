//! Tests of `State::apply`: comparison with a model, and properties that must hold however commands
//! are batched or replayed.

mod directed;
mod model;
mod removed_keys;
mod versions;

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::test_samples::{command, proposals};
use model::Model;

/// Applies `proposal` as a command of its own.
fn apply_one(state: &mut State, proposal: &Proposal) -> (Outcome, Vec<Change>) {
    let (mut outcomes, changes) = state.apply(&command(std::slice::from_ref(proposal)));
    assert_eq!(outcomes.len(), 1);
    (outcomes.remove(0), changes)
}

/// Writes `changes` to `disk`, a map from record IDs to encoded records.
fn replay(disk: &mut BTreeMap<Vec<u8>, Vec<u8>>, changes: Vec<Change>) {
    for Change { id, value } in changes {
        match value {
            Some(value) => disk.insert(id.to_bytes(), value),
            None => disk.remove(&id.to_bytes()),
        };
    }
}

/// Returns whether a late duplicate of `op` may change the state, given its first `outcome`.
/// `has_migration` is whether any proposal of the test case begins a migration.
fn may_take_effect_twice(op: &Op, outcome: &Outcome, has_migration: bool) -> bool {
    // A proposal that changed nothing is not remembered, so it may succeed the second time.
    if matches!(
        outcome,
        Outcome::Rejected(_) | Outcome::Claimed { own: false }
    ) {
        return true;
    }

    match op {
        // Sample ciphertexts repeat, unlike real ones, so the expected one can appear again.
        Op::Reseal { .. } => true,
        // The last load of a record wins. The digest check at the end of a restore catches that.
        Op::LoadKey { .. }
        | Op::LoadVersion { .. }
        | Op::LoadPolicy { .. }
        | Op::LoadIdentity { .. } => true,
        // The keys may have been migrated out of the cluster and back in.
        Op::CreateKey { .. } => has_migration,
        _ => false,
    }
}

proptest! {
    #[test]
    fn outcomes_and_records_match_the_model(proposals in proposals()) {
        let (mut state, mut model) = (State::default(), Model::default());
        for proposal in &proposals {
            let (outcome, _) = apply_one(&mut state, proposal);
            prop_assert_eq!(outcome, model.apply(proposal), "{:?}", proposal);
            model.assert_same(&state);
        }
    }

    #[test]
    fn how_proposals_are_batched_makes_no_difference(
        proposals in proposals(),
        sizes in prop::collection::vec(1..9_usize, 1..9),
    ) {
        let mut in_one_batch = State::default();
        let (expected, _) = in_one_batch.apply(&command(&proposals));
        let (mut state, mut outcomes) = (State::default(), Vec::new());
        let mut rest = proposals.as_slice();
        for size in sizes.into_iter().cycle().take(proposals.len()) {
            let (batch, left) = rest.split_at(size.min(rest.len()));
            outcomes.extend(state.apply(&command(batch)).0);
            rest = left;
        }
        prop_assert_eq!(outcomes, expected);
        prop_assert_eq!(state.digest(), in_one_batch.digest());
        prop_assert_eq!(state, in_one_batch);
    }

    #[test]
    fn changes_rebuild_the_state(
        proposals in proposals(),
        size in 1..9_usize,
    ) {
        let (mut state, mut disk) = (State::default(), BTreeMap::new());
        for batch in proposals.chunks(size) {
            let (_, changes) = state.apply(&command(batch));
            let ids: Vec<_> = changes.iter().map(|change| change.id.clone()).collect();
            prop_assert!(ids.is_sorted_by(|a, b| a < b), "one change per record: {:?}", ids);
            prop_assert!(changes.iter().all(|change| state.record(&change.id) == change.value));
            replay(&mut disk, changes);
            let records = state.records().map(|(id, value)| (id.to_bytes(), value));
            prop_assert!(records.eq(disk.clone()));
            let rebuilt = State::from_records(&disk).expect("records");
            prop_assert_eq!(rebuilt.digest(), state.digest());
            prop_assert_eq!(&rebuilt, &state);
        }
    }

    #[test]
    fn a_rejection_changes_nothing(proposals in proposals()) {
        let mut state = State::default();
        for proposal in &proposals {
            let before = state.clone();
            let (outcome, changes) = apply_one(&mut state, proposal);
            if matches!(outcome, Outcome::Rejected(_)) {
                prop_assert!(changes.is_empty());
                prop_assert_eq!(&state, &before);
            }
        }
    }

    /// A proposer that got no response proposes again.
    #[test]
    fn a_retry_has_the_same_outcome(proposals in proposals()) {
        let mut state = State::default();
        for proposal in &proposals {
            let (outcome, _) = apply_one(&mut state, proposal);
            let after = state.clone();
            let (retry_outcome, changes) = apply_one(&mut state, proposal);
            prop_assert_eq!(retry_outcome, outcome, "{:?}", proposal);
            prop_assert_eq!(&state.digest(), &after.digest(), "{:?}", changes);
        }
    }

    /// A retried proposal is applied twice, the second time after many other proposals.
    #[test]
    fn a_late_duplicate_proposal_changes_nothing(proposals in proposals()) {
        let mut state = State::default();
        let begins_migration =
            |proposal: &Proposal| matches!(proposal.op, Op::BeginMigration { .. });
        let has_migration = proposals.iter().any(begins_migration);

        let mut to_repeat = Vec::new();
        for proposal in &proposals {
            let (outcome, _) = apply_one(&mut state, proposal);
            if !may_take_effect_twice(&proposal.op, &outcome, has_migration) {
                to_repeat.push(proposal.clone());
            }
        }

        let before = state.digest();
        for proposal in to_repeat {
            let (outcome, _) = apply_one(&mut state, &proposal);
            prop_assert_eq!(&state.digest(), &before, "{:?} {:?}", proposal, outcome);
        }
    }

    /// The cache of decrypted keys assumes that a name refers to the same key while the
    /// [delete epoch](crate::State::delete_epoch) is unchanged.
    #[test]
    fn a_name_refers_to_the_same_key_until_the_delete_epoch_changes(proposals in proposals()) {
        let mut state = State::default();
        let mut previous = state.clone();
        for proposal in &proposals {
            apply_one(&mut state, proposal);
            // No keys are served during a restore, so compare only the states before and after it.
            if state.restore_in_progress().is_some() {
                continue;
            }
            if state.delete_epoch() == previous.delete_epoch() {
                for (name, key) in previous.keys_from("") {
                    let now = state.key(name).expect("the key is still there");
                    prop_assert_eq!(now.request_id, key.request_id);
                    let versions = previous.versions_of(name).map(|(number, _)| number);
                    for number in versions {
                        prop_assert!(state.version(name, number).is_some());
                    }
                }
            }
            prop_assert!(state.delete_epoch() >= previous.delete_epoch());
            previous = state.clone();
        }
    }
}
