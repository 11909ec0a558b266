//! Tests of `State::apply` for cases that the randomized tests are unlikely to reach.
//!
//! The samples take bare numbers:
//!
//! - `root(2)` is the root key of epoch 2.
//! - `sealed(1, 9)` is a dummy ciphertext under the root key of epoch 1, filled with the byte 9.
//!   `key(1, 9)` and `claim_record(1, 9)` contain that ciphertext.
//! - `proposal(5, op)` has the request ID 5. Reusing an ID simulates a retry or a late duplicate.
//!
//! The holder of a [claim](crate::ClaimRecord), and a migration, are identified by the ID of the
//! request that acquired or began them.

use std::sync::atomic::{AtomicU64, Ordering};

use keswick_base::limits::CLUSTER_RESPONSES_MAX;
use keswick_crypto::at_rest::ClusterId;

use super::apply_one;
use crate::level::FINAL_REJECTIONS_LEVEL;
use crate::limits::{CLUSTER_POLICIES_MAX, RECORD_BYTES_MAX};
use crate::root_keys::CLUSTER_ROOTS_MAX;
use crate::test_samples::{
    CLUSTER, assignment, bootstrap_proposal, bootstrap_proposal_with, claim, claim_record, command,
    key, policy, proposal, put_claim, root, sealed,
};
use crate::{
    KeyLocation, MigrationStep, Op, Outcome, PendingKeyChange, Proposal, Rejection, RootKeyInfo,
    Sealed, State, codec,
};

fn bootstrapped_state() -> State {
    let mut state = State::default();
    assert_eq!(
        run(&mut state, bootstrap_proposal().op),
        Outcome::Bootstrapped
    );
    state
}

/// Returns a bootstrapped cluster whose keys are in an external keystore.
fn external_keystore_state() -> State {
    let mut state = State::default();
    assert_eq!(
        run(
            &mut state,
            bootstrap_proposal_with(/* keys_elsewhere */ true).op
        ),
        Outcome::Bootstrapped
    );
    state
}

/// Applies `op` with a fresh request ID.
fn run(state: &mut State, op: Op) -> Outcome {
    static REQUESTS: AtomicU64 = AtomicU64::new(1000);
    let request_id = REQUESTS.fetch_add(1, Ordering::Relaxed);
    apply_one(state, &proposal(request_id.into(), op)).0
}

fn rejected(rejection: Rejection) -> Outcome {
    Outcome::Rejected(rejection)
}

fn create(name: &str, record: crate::KeyRecord) -> Op {
    let name = name.to_owned();
    Op::CreateKey { name, record }
}

#[test]
fn a_cluster_is_bootstrapped_once() {
    let mut state = bootstrapped_state();
    assert_eq!(state.cluster_id(), Some(CLUSTER));
    assert_eq!(state.current_root(), Some(&root(1)));

    let other_cluster = Op::Bootstrap {
        cluster_id: ClusterId([9; 16]),
        root: root(1),
        keys_elsewhere: false,
    };
    let other_root = Op::Bootstrap {
        cluster_id: CLUSTER,
        root: RootKeyInfo {
            check: [9; 32],
            ..root(1)
        },
        keys_elsewhere: false,
    };
    let other_place = Op::Bootstrap {
        cluster_id: CLUSTER,
        root: root(1),
        keys_elsewhere: true,
    };

    for op in [other_cluster, other_root, other_place] {
        assert_eq!(
            run(&mut state, op),
            rejected(Rejection::AlreadyBootstrapped)
        );
    }

    let second_epoch = Op::Bootstrap {
        cluster_id: CLUSTER,
        root: root(2),
        keys_elsewhere: false,
    };
    assert_eq!(
        run(&mut State::default(), second_epoch),
        rejected(Rejection::WrongEpoch)
    );
}

#[test]
fn the_second_of_two_creations_is_rejected() {
    let mut state = bootstrapped_state();
    let ours = proposal(5, create("k", key(1, 1)));
    let theirs = proposal(6, create("k", key(1, 2)));
    let (outcomes, _) = state.apply(&command(&[ours.clone(), theirs, ours]));
    let expected = [
        Outcome::Created,
        rejected(Rejection::Exists),
        Outcome::Created,
    ];
    assert_eq!(outcomes, expected);
    let stored = state.key("k").expect("the key");
    assert_eq!(stored.request_id, 5);
    assert_eq!(stored.latest().expect("a version").sealed, sealed(1, 1));
    assert_eq!(stored.version(1), stored.latest());
    assert_eq!(stored.version(2), None);
}

#[test]
fn a_root_rotation_ends_when_everything_is_sealed_again() {
    let mut state = bootstrapped_state();
    run(&mut state, create("old", key(1, 1)));
    let begin = Op::BeginRootRotation { root: root(2) };
    assert_eq!(run(&mut state, begin), Outcome::Done);
    // This proposer doesn't know about the root key rotation yet.
    assert_eq!(run(&mut state, create("late", key(1, 1))), Outcome::Created);
    let end = Op::EndRootRotation { epoch: 2 };
    let older = rejected(Rejection::RecordsOfOlderEpoch);
    assert_eq!(run(&mut state, end.clone()), older);
    for name in ["old", "late"] {
        let reseal = Op::Reseal {
            name: name.to_owned(),
            version: 1,
            expected: sealed(1, 1).digest(),
            sealed: sealed(2, 3),
        };
        assert_eq!(run(&mut state, reseal.clone()), Outcome::Done);
        assert_eq!(run(&mut state, reseal), Outcome::Done);
    }
    assert_eq!(run(&mut state, end), Outcome::Done);
    assert_eq!(state.roots(), [root(2)]);
    let too_late = run(&mut state, create("later", key(1, 1)));
    assert_eq!(too_late, rejected(Rejection::WrongEpoch));
}

#[test]
fn claims_block_the_end_of_a_root_key_rotation() {
    let mut state = external_keystore_state();
    let acquire_claim = Op::AcquireClaim {
        name: "k".to_owned(),
        claim_record: claim_record(1, 1),
    };
    let acquire_claim = proposal(1, acquire_claim);
    let claimed = Outcome::Claimed { own: true };
    assert_eq!(apply_one(&mut state, &acquire_claim).0, claimed);
    run(&mut state, Op::BeginRootRotation { root: root(2) });
    let end = Op::EndRootRotation { epoch: 2 };
    let older = rejected(Rejection::RecordsOfOlderEpoch);
    assert_eq!(run(&mut state, end.clone()), older);
    let release = Op::ReleaseClaim {
        name: "k".to_owned(),
        holder: 1,
    };
    assert_eq!(run(&mut state, release), Outcome::Done);
    assert_eq!(run(&mut state, end), Outcome::Done);
    // A late duplicate of the proposal doesn't recreate the released claim.
    let late = apply_one(&mut state, &acquire_claim).0;
    assert_eq!(late, rejected(Rejection::Changed));
    assert_eq!(state.claim_record("k"), None);
}

#[test]
fn a_claim_has_one_holder_at_a_time() {
    let mut state = external_keystore_state();
    let acquire_claim = |change| Op::AcquireClaim {
        name: "k".to_owned(),
        claim_record: claim(change),
    };
    let take_over = |holder| Op::TakeOverClaim {
        name: "k".to_owned(),
        holder,
    };
    let release = |holder| Op::ReleaseClaim {
        name: "k".to_owned(),
        holder,
    };
    let mut step = |id, op| apply_one(&mut state, &proposal(id, op)).0;
    let (own, held_by_other) = (
        Outcome::Claimed { own: true },
        Outcome::Claimed { own: false },
    );

    assert_eq!(step(1, take_over(9)), rejected(Rejection::NotFound));
    let create = acquire_claim(PendingKeyChange::Create(sealed(1, 1)));
    assert_eq!(step(2, create.clone()), own);
    assert_eq!(
        step(3, acquire_claim(PendingKeyChange::Delete)),
        held_by_other
    );

    // Two nodes try to take the claim over from the same holder, and only one succeeds.
    assert_eq!(step(4, take_over(2)), own);
    assert_eq!(step(5, take_over(2)), rejected(Rejection::Changed));
    assert_eq!(step(4, take_over(2)), own, "a retry");

    // The former holder can no longer use or release the claim.
    assert_eq!(step(2, create.clone()), held_by_other);
    assert_eq!(step(6, release(2)), rejected(Rejection::Changed));
    assert_eq!(step(7, release(4)), Outcome::Done);
    assert_eq!(
        step(2, create),
        rejected(Rejection::Changed),
        "the claim was released"
    );
    assert_eq!(step(4, take_over(2)), rejected(Rejection::NotFound));
    assert_eq!(state.delete_epoch(), 0);
}

#[test]
fn releasing_a_deletion_claim_increments_the_delete_epoch_once() {
    let mut state = external_keystore_state();
    let acquire_claim = Op::AcquireClaim {
        name: "k".to_owned(),
        claim_record: claim(PendingKeyChange::Delete),
    };
    assert_eq!(
        apply_one(&mut state, &proposal(1, acquire_claim)).0,
        Outcome::Claimed { own: true }
    );
    assert_eq!(state.delete_epoch(), 0);
    let release = Op::ReleaseClaim {
        name: "k".to_owned(),
        holder: 1,
    };
    for _ in 0..2 {
        let released = apply_one(&mut state, &proposal(2, release.clone())).0;
        assert_eq!(released, Outcome::Done);
        assert_eq!(state.delete_epoch(), 1);
    }
}

#[test]
fn claims_are_sealed_again_like_keys() {
    let mut state = external_keystore_state();
    let acquire_claim = Op::AcquireClaim {
        name: "k".to_owned(),
        claim_record: claim_record(1, 1),
    };
    run(&mut state, acquire_claim);
    run(&mut state, Op::BeginRootRotation { root: root(2) });

    let reseal = |old: Sealed, sealed| Op::ResealClaim {
        name: "k".to_owned(),
        expected: old.digest(),
        sealed,
    };
    for (op, outcome) in [
        // The claim has another ciphertext than expected.
        (
            reseal(sealed(1, 9), sealed(2, 2)),
            rejected(Rejection::Changed),
        ),
        // The new ciphertext uses the old root key.
        (
            reseal(sealed(1, 1), sealed(1, 2)),
            rejected(Rejection::WrongEpoch),
        ),
        // A valid replacement, and its retry.
        (reseal(sealed(1, 1), sealed(2, 2)), Outcome::Done),
        (reseal(sealed(1, 1), sealed(2, 2)), Outcome::Done),
        (Op::EndRootRotation { epoch: 2 }, Outcome::Done),
    ] {
        assert_eq!(run(&mut state, op), outcome);
    }

    let claim = state.claim_record("k").expect("a claim");
    assert_eq!(claim.sealed(), Some(&sealed(2, 2)));
}

#[test]
fn late_proposals_do_not_affect_a_newer_key_with_the_same_name() {
    let mut state = bootstrapped_state();
    let name = "k".to_owned();
    let create_first = proposal(1, create("k", key(1, 1)));
    let delete = proposal(2, Op::DeleteKey { name });
    let create_second = proposal(3, create("k", key(1, 2)));
    // Each step has a proposal, its outcome, and whether a key exists afterwards.
    let steps = [
        (&create_first, Outcome::Created, true),
        (&delete, Outcome::Deleted, false),
        // Late duplicates report their original outcome, but don't bring the key back.
        (&create_first, Outcome::Created, false),
        (&delete, Outcome::Deleted, false),
        (&create_second, Outcome::Created, true),
        // They neither delete nor replace the second key.
        (&delete, Outcome::Deleted, true),
        (&create_first, Outcome::Created, true),
    ];
    for (step, (proposal, outcome, exists)) in steps.into_iter().enumerate() {
        assert_eq!(apply_one(&mut state, proposal).0, outcome, "step {step}");
        assert_eq!(state.key("k").is_some(), exists, "step {step}");
    }
    let remaining = state.key("k").expect("the second key");
    assert_eq!(remaining.request_id, 3);
}

#[test]
fn a_rejected_request_stays_rejected_from_its_feature_level_on() {
    for level in [FINAL_REJECTIONS_LEVEL - 1, FINAL_REJECTIONS_LEVEL] {
        let mut state = bootstrapped_state();
        run(&mut state, Op::RaiseLevel { level });
        let name = "k".to_owned();
        let late_delete = proposal(1, Op::DeleteKey { name });
        assert_eq!(
            apply_one(&mut state, &late_delete).0,
            rejected(Rejection::NotFound)
        );
        assert_eq!(run(&mut state, create("k", key(1, 1))), Outcome::Created);
        // Below that level, all members must do what older releases do.
        let expected = match level {
            FINAL_REJECTIONS_LEVEL => rejected(Rejection::NotFound),
            _ => Outcome::Deleted,
        };
        assert_eq!(apply_one(&mut state, &late_delete).0, expected);
    }
}

#[test]
fn a_creation_with_the_wrong_root_key_can_be_repeated_under_its_request_id() {
    let mut state = bootstrapped_state();
    let level = FINAL_REJECTIONS_LEVEL;
    run(&mut state, Op::RaiseLevel { level });
    for (epoch, outcome) in [(2, rejected(Rejection::WrongEpoch)), (1, Outcome::Created)] {
        let creation = proposal(1, create("k", key(epoch, 1)));
        assert_eq!(apply_one(&mut state, &creation).0, outcome);
    }
}

/// The state remembers a limited number of request outcomes. A flood of rejections must not push
/// out the outcome that shows that a key was deleted.
#[test]
fn rejections_neither_displace_deletions_nor_reach_a_snapshot_file() {
    let mut state = bootstrapped_state();
    let level = FINAL_REJECTIONS_LEVEL;
    run(&mut state, Op::RaiseLevel { level });
    let creation = 1;
    apply_one(&mut state, &proposal(creation, create("k", key(1, 1))));
    let last = 2 * CLUSTER_RESPONSES_MAX as u128;
    let delete = |request| {
        proposal(
            request,
            Op::DeleteKey {
                name: "k".to_owned(),
            },
        )
    };

    // Request 2 deletes the key that request 1 has created. All later requests are rejected.
    state.apply(&command(&(2..=last).map(delete).collect::<Vec<_>>()));
    // `has_deleted` identifies a key by the request that created it.
    assert!(state.has_deleted(creation), "the deletion is remembered");
    assert!(
        state.has_rejected(last),
        "the newest rejection is remembered"
    );
    assert!(!state.has_rejected(3), "the oldest rejection is forgotten");
    assert!(state.answers.size() < CLUSTER_RESPONSES_MAX);

    let saved = state.for_snapshot();
    assert!(saved.has_deleted(creation), "the deletion is saved");
    assert!(!saved.has_rejected(last), "no rejection is saved");
}

#[test]
fn the_older_half_of_the_remembered_outcomes_is_dropped() {
    let mut state = bootstrapped_state();
    let put = |request: usize| {
        let (name, policy) = ("p".to_owned(), policy("/v1/*"));
        proposal(request as u128, Op::PutPolicy { name, policy })
    };
    let many: Vec<Proposal> = (1..CLUSTER_RESPONSES_MAX).map(put).collect();
    state.apply(&command(&many));
    assert_eq!(state.answers.size(), CLUSTER_RESPONSES_MAX - 1);
    let (_, changes) = apply_one(&mut state, &put(CLUSTER_RESPONSES_MAX));
    let half = CLUSTER_RESPONSES_MAX / 2;
    assert_eq!(state.answers.size(), half);
    let removed = changes.iter().filter(|change| change.value.is_none());
    assert_eq!(removed.count(), half);
    for (request, is_known) in [(half, false), (half + 1, true)] {
        let name = crate::record::StoredRequestOutcome::name(request as u128);
        assert_eq!(state.answers.contains_key(&name), is_known);
    }
}

#[test]
fn resealing_does_not_recreate_a_deleted_key() {
    let mut state = bootstrapped_state();
    run(&mut state, create("k", key(1, 1)));
    let name = "k".to_owned();
    run(&mut state, Op::DeleteKey { name: name.clone() });
    run(&mut state, create("k", key(1, 2)));
    let reseal = Op::Reseal {
        name,
        version: 1,
        expected: sealed(1, 1).digest(),
        sealed: sealed(1, 3),
    };
    let outcome = run(&mut state, reseal);
    assert_eq!(outcome, rejected(Rejection::Changed));
}

#[test]
fn deleting_a_policy_removes_all_its_assignments() {
    let mut state = bootstrapped_state();
    for name in ["p", "q"] {
        let name = name.to_owned();
        let policy = policy("/v1/*");
        run(&mut state, Op::PutPolicy { name, policy });
    }
    for (identity, policy_name) in [("amy", "p"), ("bob", "p"), ("zoe", "q")] {
        let identity = identity.to_owned();
        let assignment = assignment(policy_name);
        run(
            &mut state,
            Op::AssignIdentity {
                identity,
                assignment,
            },
        );
    }
    let name = "p".to_owned();
    let (_, changes) = apply_one(&mut state, &proposal(1, Op::DeletePolicy { name }));
    let removed = changes.iter().filter(|change| change.value.is_none());
    assert_eq!(removed.count(), 3);
    let remaining: Vec<_> = state.identities().map(|(identity, _)| identity).collect();
    assert_eq!(remaining, ["zoe"]);
}

#[test]
fn limits_are_enforced() {
    let mut state = bootstrapped_state();
    let put = |number: usize| {
        let name = format!("p{number}");
        let policy = policy("/v1/*");
        proposal(number as u128, Op::PutPolicy { name, policy })
    };
    let many: Vec<Proposal> = (0..CLUSTER_POLICIES_MAX).map(put).collect();
    let (outcomes, _) = state.apply(&command(&many));
    assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Done));
    let one_more = apply_one(&mut state, &put(CLUSTER_POLICIES_MAX)).0;
    assert_eq!(one_more, rejected(Rejection::TooMany));
    let (name, policy) = ("p0".to_owned(), policy("/v2/*"));
    let again = run(&mut state, Op::PutPolicy { name, policy });
    assert_eq!(again, Outcome::Done);

    let mut outcomes = (2..).map(|epoch| {
        let root = root(epoch);
        run(&mut state, Op::BeginRootRotation { root })
    });
    let accepted_rotations = outcomes.position(|outcome| outcome != Outcome::Done);
    assert_eq!(accepted_rotations, Some(CLUSTER_ROOTS_MAX - 1));
}

/// Returns the proposals that restore a snapshot file taken from the given state.
fn restore_proposals(source: &State, restore_id: u128) -> Vec<Proposal> {
    let mut ops = vec![Op::BeginRestore {
        restore_id,
        cluster_id: source.cluster_id().expect("a founded cluster"),
        roots: source.roots().to_vec(),
    }];
    ops.extend(source.policies().map(|(name, policy)| Op::LoadPolicy {
        restore_id,
        name: name.to_owned(),
        policy: policy.clone(),
    }));
    ops.extend(
        source
            .identities()
            .map(|(identity, assignment)| Op::LoadIdentity {
                restore_id,
                identity: identity.to_owned(),
                assignment: assignment.clone(),
            }),
    );
    ops.extend(source.keys_from("").map(|(name, record)| Op::LoadKey {
        restore_id,
        name: name.to_owned(),
        record: record.clone(),
    }));
    ops.push(Op::EndRestore {
        restore_id,
        digest: source.content_digest(),
    });
    (1000 * restore_id..)
        .zip(ops)
        .map(|(id, op)| proposal(id, op))
        .collect()
}

/// Returns a cluster with keys, a policy, an identity and a claim, in the middle of a root key
/// rotation.
fn state_to_back_up() -> State {
    let mut state = bootstrapped_state();
    let old = proposal(77, create("old", key(1, 1)));
    assert_eq!(apply_one(&mut state, &old).0, Outcome::Created);
    let name = || "p".to_owned();
    let mut ops = vec![
        Op::PutPolicy {
            name: name(),
            policy: policy("/v1/*"),
        },
        Op::AssignIdentity {
            identity: "amy".to_owned(),
            assignment: assignment("p"),
        },
        create("gone", key(1, 1)),
        Op::DeleteKey {
            name: "gone".to_owned(),
        },
        Op::BeginRootRotation { root: root(2) },
        create("new", key(2, 1)),
    ];
    for op in ops.drain(..) {
        assert!(!matches!(run(&mut state, op), Outcome::Rejected(_)));
    }
    put_claim(&mut state, "claimed", &claim_record(2, 1));
    state
}

/// Returns an empty cluster to restore into.
fn empty_restore_target() -> State {
    let mut state = State::default();
    let bootstrap = Op::Bootstrap {
        cluster_id: ClusterId([9; 16]),
        root: root(1),
        keys_elsewhere: false,
    };
    assert_eq!(run(&mut state, bootstrap), Outcome::Bootstrapped);
    state
}

#[test]
fn a_restored_cluster_is_the_one_that_was_backed_up() {
    let source = state_to_back_up();
    let mut state = empty_restore_target();

    let proposals = restore_proposals(&source, 4);
    let (outcomes, _) = state.apply(&command(&proposals));
    assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Done));
    assert_eq!(state.content_digest(), source.content_digest());
    assert_eq!(state.cluster_id(), source.cluster_id());
    assert_eq!(state.roots(), source.roots());
    assert!(state.keys_from("").eq(source.keys_from("")));
    assert_eq!(state.restore_in_progress(), None);

    // A retry of a creation that preceded the snapshot file is still recognized by its request ID.
    let retried = apply_one(&mut state, &proposal(77, create("old", key(1, 1)))).0;
    assert_eq!(retried, Outcome::Created);

    // Late or duplicate proposals of the restore change nothing.
    let after = state.clone();
    for (proposal, outcome) in [
        (&proposals[0], Outcome::Done),
        (&proposals[1], rejected(Rejection::NotRestoring)),
        (&proposals[proposals.len() - 1], Outcome::Done),
    ] {
        assert_eq!(apply_one(&mut state, proposal).0, outcome);
        assert_eq!(state, after);
    }

    let another = &restore_proposals(&source, 5)[0];
    assert_eq!(
        apply_one(&mut state, another).0,
        rejected(Rejection::NotEmpty)
    );
}

#[test]
fn an_incomplete_restore_does_not_end_but_can_begin_again() {
    let source = state_to_back_up();
    let mut state = empty_restore_target();
    let mut proposals = restore_proposals(&source, 4);
    // Leave out the last key, which directly precedes the end of the restore.
    proposals.remove(proposals.len() - 2);
    let (mut outcomes, _) = state.apply(&command(&proposals));
    let last = outcomes.pop();
    assert_eq!(last, Some(rejected(Rejection::DigestMismatch)));
    assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Done));
    assert_eq!(state.restore_in_progress(), Some(4));
    let create = run(&mut state, create("k", key(1, 1)));
    assert_eq!(create, rejected(Rejection::RestoreInProgress));
    // A new restore discards all records of the unfinished one.
    let nearly_empty = bootstrapped_state();
    let (outcomes, _) = state.apply(&command(&restore_proposals(&nearly_empty, 5)));
    assert_eq!(outcomes, [Outcome::Done, Outcome::Done]);
    assert_eq!(state.counts(), Default::default());
    assert_eq!(state.content_digest(), nearly_empty.content_digest());
}

#[test]
fn debug_shows_no_ciphertext() {
    // `Debug` would print the ciphertext's byte 0xab as 171.
    let text = format!("{:?}", proposal(1, create("k", key(1, 0xab))));
    assert!(text.contains("Sealed(60 bytes)"), "{text}");
    assert!(!text.contains("171"), "{text}");
    let (_, changes) =
        bootstrapped_state().apply(&command(&[proposal(1, create("k", key(1, 0xab)))]));
    assert!(!format!("{changes:?}").contains("171"));
}

/// Begins a migration into the cluster, with the request ID `id`.
fn begin_migration_in(state: &mut State, id: u128) -> Outcome {
    let op = Op::BeginMigration { into_cluster: true };
    apply_one(state, &proposal(id, op)).0
}

/// Begins a migration out of the cluster, with the request ID `id`.
fn begin_migration_out(state: &mut State, id: u128) -> Outcome {
    let op = Op::BeginMigration {
        into_cluster: false,
    };
    apply_one(state, &proposal(id, op)).0
}

fn step_of(state: &State) -> MigrationStep {
    match state.key_location() {
        KeyLocation::Migrating(migration) => migration.step,
        place => panic!("{place:?}"),
    }
}

/// Claims the name `k` with the request ID `id`, which becomes the holder.
fn acquire_claim(state: &mut State, id: u128) -> Outcome {
    let acquire_claim = Op::AcquireClaim {
        name: "k".to_owned(),
        claim_record: claim_record(1, 1),
    };
    apply_one(state, &proposal(id, acquire_claim)).0
}

#[test]
fn a_migration_waits_for_claims_when_it_begins_and_ends() {
    let mut state = external_keystore_state();
    let own = Outcome::Claimed { own: true };
    let release = |holder| Op::ReleaseClaim {
        name: "k".to_owned(),
        holder,
    };

    assert_eq!(acquire_claim(&mut state, 1), own);
    assert_eq!(begin_migration_in(&mut state, 2), Outcome::Done);
    assert_eq!(step_of(&state), MigrationStep::Starting);

    let other = Op::AcquireClaim {
        name: "other".to_owned(),
        claim_record: claim_record(1, 1),
    };
    let paused = rejected(Rejection::Paused);
    assert_eq!(run(&mut state, other.clone()), paused);
    assert_eq!(run(&mut state, release(1)), Outcome::Done);
    assert_eq!(step_of(&state), MigrationStep::Copying);

    let cut_over = || Op::EndMigration {
        id: 2,
        cut_over: true,
    };
    assert_eq!(
        run(&mut state, cut_over()),
        rejected(Rejection::Changed),
        "not complete"
    );
    assert_eq!(
        run(&mut state, Op::CompleteMigration { id: 2 }),
        Outcome::Done
    );

    assert_eq!(acquire_claim(&mut state, 3), own);
    assert_eq!(run(&mut state, cut_over()), Outcome::Done);
    assert_eq!(step_of(&state), MigrationStep::CuttingOver);
    assert_eq!(run(&mut state, other.clone()), paused);

    assert_eq!(run(&mut state, release(3)), Outcome::Done);
    assert_eq!(state.key_location(), KeyLocation::InCluster);
    assert_eq!(run(&mut state, other), rejected(Rejection::OtherPlace));
    assert_eq!(run(&mut state, create("new", key(1, 1))), Outcome::Created);
}

#[test]
fn key_changes_must_match_the_location_of_the_keys() {
    let mut state = bootstrapped_state();
    assert_eq!(run(&mut state, create("k", key(1, 1))), Outcome::Created);
    let late = proposal(7, create("late", key(1, 1)));
    assert_eq!(apply_one(&mut state, &late).0, Outcome::Created);

    assert_eq!(begin_migration_out(&mut state, 2), Outcome::Done);
    let other_place = rejected(Rejection::OtherPlace);
    assert_eq!(run(&mut state, create("other", key(1, 1))), other_place);
    let delete = Op::DeleteKey {
        name: "k".to_owned(),
    };
    assert_eq!(run(&mut state, delete), other_place);

    // A retry of a creation that preceded the migration gets its original outcome.
    assert_eq!(apply_one(&mut state, &late).0, Outcome::Created);

    let copy = |holder| Op::CreateCopy {
        holder,
        name: "n".to_owned(),
        record: key(1, 1),
    };
    let changed = rejected(Rejection::Changed);
    assert_eq!(run(&mut state, copy(2)), changed, "the name is not claimed");
    put_claim(&mut state, "n", &claim_record(1, 1));
    let holder = state.claim_record("n").expect("a claim").holder;
    assert_eq!(run(&mut state, copy(holder + 1)), changed, "not the holder");
    assert_eq!(run(&mut state, copy(holder)), Outcome::Created);
    assert_eq!(state.for_snapshot(), state, "a snapshot has all keys");

    // The rollback keeps the keys that were created during the migration.
    let end = Op::EndMigration {
        id: 2,
        cut_over: false,
    };
    assert_eq!(run(&mut state, end), Outcome::Done);
    let release = Op::ReleaseClaim {
        name: "n".to_owned(),
        holder,
    };
    assert_eq!(run(&mut state, release), Outcome::Done);
    assert_eq!(state.key_location(), KeyLocation::InCluster);
    assert_eq!(state.counts().keys, 3);
}

#[test]
fn keys_migrated_out_are_kept_as_removed_keys_from_level_3_on() {
    for (level, kept) in [(2, 0), (3, 1)] {
        let mut state = bootstrapped_state();
        run(&mut state, Op::RaiseLevel { level });
        run(&mut state, create("k", key(1, 1)));
        begin_migration_out(&mut state, 2);
        run(&mut state, Op::CompleteMigration { id: 2 });
        let end = Op::EndMigration {
            id: 2,
            cut_over: true,
        };
        assert_eq!(run(&mut state, end), Outcome::Done);
        assert_eq!(state.key_location(), KeyLocation::Elsewhere);
        assert_eq!((state.counts().keys, state.counts().deleted), (0, kept));
    }
}

/// The keys that leave the cluster are kept as removed keys, which can be restored for 30 days.
#[test]
fn a_cut_over_that_waits_for_a_claim_keeps_the_key_that_its_holder_creates() {
    let mut state = bootstrapped_state();
    run(&mut state, Op::RaiseLevel { level: 3 });
    begin_migration_out(&mut state, 2);
    run(&mut state, Op::CompleteMigration { id: 2 });
    let holder = 3;
    acquire_claim(&mut state, holder);

    // The cut-over is accepted, but waits for the claim.
    let record = key(1, 1);
    let at = record.created_at;
    assert_eq!(run(&mut state, Op::CutOver { id: 2, at }), Outcome::Done);

    // The holder creates its key and releases the claim, which completes the cut-over.
    let create_copy = Op::CreateCopy {
        holder,
        name: "k".to_owned(),
        record,
    };
    run(&mut state, create_copy);
    let release = Op::ReleaseClaim {
        name: "k".to_owned(),
        holder,
    };
    run(&mut state, release);

    let (_, kept) = state.removed_keys_of("k").next().expect("a removed key");
    let retention_hours = 30 * 24;
    let until = state.hour_after(retention_hours);
    assert_eq!(kept.stage, crate::RemovedStage::Kept { until });
}

#[test]
fn a_backup_omits_the_key_copies_of_an_unfinished_migration() {
    let mut state = external_keystore_state();
    begin_migration_in(&mut state, 2);
    assert_eq!(acquire_claim(&mut state, 3), Outcome::Claimed { own: true });
    let copy = Op::CreateCopy {
        holder: 3,
        name: "k".to_owned(),
        record: key(1, 1),
    };
    assert_eq!(run(&mut state, copy), Outcome::Created);
    assert_eq!(state.counts().keys, 1);
    assert_eq!(state.for_snapshot().counts().keys, 0);
}

#[test]
fn a_record_may_be_as_large_as_the_limit_and_no_larger() {
    let put = |letters: usize| {
        let policy = policy(&"a".repeat(letters));
        let bytes = codec::encode(&policy).expect("an encoding").len();
        let name = "p".to_owned();
        (
            bytes,
            run(&mut bootstrapped_state(), Op::PutPolicy { name, policy }),
        )
    };
    // The length prefix has the same size for all lengths from 251 up to the limit.
    let overhead = put(1000).0 - 1000;
    let largest = RECORD_BYTES_MAX - overhead;
    assert_eq!(put(largest), (RECORD_BYTES_MAX, Outcome::Done));
    let too_large = rejected(Rejection::TooLarge);
    assert_eq!(put(largest + 1), (RECORD_BYTES_MAX + 1, too_large));
}
