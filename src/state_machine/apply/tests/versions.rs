//! Tests of key versions for cases that the randomized tests are unlikely to reach.
//!
//! A helper that builds a proposal takes its request ID first. Reusing an ID simulates a retry.
//! A key is identified by the ID of the request that created it, and `with_key()` starts with key 1
//! under the name `k`. So `add(3, 1, 2)` is request 3, which adds version 2 to key 1, and
//! `use_version(4, 1, 2)` is request 4, which makes that version encrypt.
//!
//! `sealed(1, 9)`, `key(1, 9)` and `version(1, 9)` have a dummy ciphertext under the root key of
//! epoch 1, filled with the byte 9. `add` fills its ciphertext with the version number.

use keswick_base::clock::Timestamp;
use keswick_base::limits::{KEY_REMOVED_MAX, KEY_VERSIONS_MAX};
use keswick_crypto::at_rest::ClusterId;

use super::apply_one;
use crate::test_samples::{
    bootstrap_proposal, command, key, proposal, raise_level_proposal, root, sealed, version,
};
use crate::{
    Op, Outcome, Proposal, Rejection, RequestId, Sealed, SettingChange, State, VersionRecord,
    VersionStage,
};

pub(super) fn create(id: RequestId, name: &str) -> Proposal {
    let (name, record) = (name.to_owned(), key(1, 1));
    proposal(id, Op::CreateKey { name, record })
}

fn delete(id: RequestId, name: &str) -> Proposal {
    let name = name.to_owned();
    proposal(id, Op::DeleteKey { name })
}

/// Builds the proposal `id` that adds version `number` to the key `k`, which the request `key`
/// created.
pub(super) fn add(id: RequestId, key: RequestId, number: u32) -> Proposal {
    let filling = u8::try_from(number % 256).expect("a byte");
    let (name, record) = ("k".to_owned(), version(1, filling));
    let op = Op::AddVersion {
        name,
        key,
        number,
        record,
    };
    proposal(id, op)
}

fn use_version(id: RequestId, key: RequestId, number: u32) -> Proposal {
    let name = "k".to_owned();
    proposal(id, Op::UseVersion { name, key, number })
}

/// Returns a state with the key `k`, created by request 1.
pub(super) fn with_key() -> State {
    let mut state = State::default();
    let (outcomes, _) = state.apply(&command(&[
        bootstrap_proposal(),
        raise_level_proposal(),
        create(1, "k"),
    ]));
    assert_eq!(
        outcomes,
        [Outcome::Bootstrapped, Outcome::Done, Outcome::Created]
    );
    state
}

pub(super) fn run(state: &mut State, proposal: &Proposal) -> Outcome {
    apply_one(state, proposal).0
}

pub(super) fn rejected(rejection: Rejection) -> Outcome {
    Outcome::Rejected(rejection)
}

/// Returns a proposal that removes the key `k`, which can then be restored for 5 hours.
pub(super) fn removal(id: RequestId, deleted_at: Timestamp) -> Proposal {
    let (name, hours) = ("k".to_owned(), 5);
    proposal(
        id,
        Op::RemoveKey {
            name,
            deleted_at,
            hours,
        },
    )
}

#[test]
fn a_version_number_is_assigned_only_once() {
    let mut state = with_key();
    assert_eq!(state.latest_version("k"), Some(1));
    assert_eq!(run(&mut state, &add(2, 1, 2)), Outcome::Done);
    // Two nodes rotate the key at the same time.
    assert_eq!(run(&mut state, &add(3, 1, 2)), rejected(Rejection::Changed));
    assert_eq!(run(&mut state, &add(3, 1, 3)), Outcome::Done);
    let before = state.clone();
    assert_eq!(
        run(&mut state, &add(2, 1, 2)),
        Outcome::Done,
        "a repetition"
    );
    assert_eq!(state, before);
    assert_eq!(state.latest_version("k"), Some(3));
    assert_eq!(
        state.version("k", 2).map(|version| version.request_id),
        Some(2)
    );
}

#[test]
fn a_version_encrypts_only_after_activation_and_stays_active() {
    let mut state = with_key();
    run(&mut state, &add(2, 1, 2));
    assert_eq!(
        run(&mut state, &use_version(3, 1, 3)),
        rejected(Rejection::NotFound)
    );
    assert_eq!(run(&mut state, &use_version(4, 1, 2)), Outcome::Done);
    let stage = |state: &State| state.version("k", 2).map(|version| version.stage);
    assert_eq!(stage(&state), Some(VersionStage::Used));
    let before = state.clone();
    assert_eq!(run(&mut state, &use_version(5, 1, 2)), Outcome::Done);
    assert_eq!(state, before);
}

#[test]
fn an_interrupted_rotation_is_still_due() {
    let mut state = with_key();
    let op = Op::ChangeSetting {
        name: "k".to_owned(),
        key: 1,
        change: SettingChange::RotateEvery(5),
    };
    run(&mut state, &proposal(2, op));
    let next = |state: &State| state.settings("k").schedule.map(|schedule| schedule.next);
    let first = next(&state);

    // Let an hour pass, so that a restart of the schedule would change `next`.
    run(&mut state, &proposal(3, Op::PassHour { hour: 0 }));
    run(&mut state, &add(4, 1, 2));
    assert_eq!(next(&state), first);
    run(&mut state, &use_version(5, 1, 2));
    assert!(next(&state) > first);
}

#[test]
fn a_late_rotation_does_not_affect_a_newer_key_with_the_same_name() {
    let mut state = with_key();
    let add_version_2 = add(2, 1, 2);
    let use_version_2 = use_version(3, 1, 2);
    run(&mut state, &add_version_2);
    run(&mut state, &use_version_2);

    // A duplicate of the rotation arrives after the key was deleted.
    assert_eq!(run(&mut state, &delete(4, "k")), Outcome::Deleted);
    assert_eq!(state.counts().versions, 0);
    assert_eq!(
        run(&mut state, &add_version_2),
        rejected(Rejection::NotFound)
    );

    // More duplicates arrive after a new key has taken the name.
    assert_eq!(run(&mut state, &create(5, "k")), Outcome::Created);
    assert_eq!(
        run(&mut state, &add_version_2),
        rejected(Rejection::Changed)
    );
    assert_eq!(
        run(&mut state, &use_version_2),
        rejected(Rejection::Changed)
    );
    assert_eq!(state.latest_version("k"), Some(1));
}

/// A removed key may get its HMAC key from another removed key that was added to it.
#[test]
fn a_repeated_addition_changes_no_hmac_key() {
    let mut state = with_key();
    let add_removed = |id, key, to| {
        let op = Op::AddRemovedKey {
            name: "k".to_owned(),
            key,
            to,
            gives_hmac: true,
        };
        proposal(id, op)
    };

    // Key 1 is removed, and added to its successor, key 3, which takes over its HMAC key.
    run(&mut state, &removal(2, Timestamp::ZERO));
    run(&mut state, &create(3, "k"));
    run(&mut state, &add_removed(4, 1, 3));

    // Key 3 is removed too, and added to key 6 twice. Key 1 must remain the source of the HMAC key.
    run(&mut state, &removal(5, Timestamp::ZERO));
    run(&mut state, &create(6, "k"));
    for _ in 0..2 {
        assert_eq!(run(&mut state, &add_removed(7, 3, 6)), Outcome::Done);
        let first = state.removed_record("k", 1).expect("a deleted key");
        assert!(first.provides_hmac_key());
    }
}

/// Uses key names that start with the name of another key.
#[test]
fn keys_with_a_common_name_prefix_have_separate_versions() {
    let mut state = with_key();
    for (id, name) in [(10, "k-2"), (11, "k2"), (12, "k_"), (13, "K")] {
        run(&mut state, &create(id, name));
        let (name, record) = (name.to_owned(), version(1, 1));
        let (key, number) = (id, 2);
        let op = Op::AddVersion {
            name,
            key,
            number,
            record,
        };
        assert_eq!(run(&mut state, &proposal(id + 10, op)), Outcome::Done);
    }

    assert_eq!(state.versions_of("k").count(), 0);
    let multi_value_names = |state: &State| {
        state
            .multi_value_key_names()
            .into_iter()
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    assert_eq!(multi_value_names(&state), ["K", "k-2", "k2", "k_"]);

    run(&mut state, &delete(30, "k2"));
    assert_eq!(multi_value_names(&state), ["K", "k-2", "k_"]);
}

#[test]
fn versions_are_rejected_below_their_feature_level() {
    let mut state = State::default();
    state.apply(&command(&[bootstrap_proposal(), create(1, "k")]));
    for late in [add(2, 1, 2), use_version(3, 1, 2)] {
        assert_eq!(run(&mut state, &late), rejected(Rejection::LevelTooLow));
    }
}

#[test]
fn enabling_a_version_that_was_never_active_does_not_activate_it() {
    use crate::VersionChange;
    let mut state = with_key();
    run(&mut state, &add(2, 1, 2));
    for (id, change) in [(3, VersionChange::Disable), (4, VersionChange::Enable)] {
        let (name, key, number) = ("k".to_owned(), 1, 2);
        let op = Op::ChangeVersion {
            name,
            key,
            number,
            change,
        };
        assert_eq!(run(&mut state, &proposal(id, op)), Outcome::Done);
    }
    assert_eq!(state.encrypting_version("k"), 1);
}

#[test]
fn a_rotated_key_prevents_migration_out_of_the_cluster() {
    let mut state = with_key();
    run(&mut state, &add(2, 1, 2));
    let begin = |id| {
        let into_cluster = false;
        proposal(id, Op::BeginMigration { into_cluster })
    };
    assert_eq!(run(&mut state, &begin(3)), rejected(Rejection::Rotated));
    run(&mut state, &delete(4, "k"));
    assert_eq!(run(&mut state, &begin(5)), Outcome::Done);
    let late = run(&mut state, &add(6, 1, 2));
    assert_eq!(late, rejected(Rejection::OtherPlace));
}

#[test]
fn only_an_explicit_purge_ignores_the_retention_period() {
    let mut state = with_key();
    run(&mut state, &removal(2, Timestamp::ZERO));
    // The field `wipes` marks a purge that an operator has requested.
    let purge = |id, wipes| {
        let (name, key) = ("k".to_owned(), 1);
        proposal(id, Op::PurgeKey { name, key, wipes })
    };
    let scheduled_purge = purge(3, /* wipes */ false);
    let explicit_purge = purge(4, /* wipes */ true);

    // The retention period hasn't ended, which a scheduled purge reports as `Changed`.
    let early = run(&mut state, &scheduled_purge);
    assert_eq!(early, rejected(Rejection::Changed));
    assert_eq!(run(&mut state, &explicit_purge), Outcome::Deleted);
}

#[test]
fn a_rotation_of_the_root_key_waits_for_all_versions() {
    let mut state = with_key();
    run(&mut state, &add(2, 1, 2));
    run(
        &mut state,
        &proposal(3, Op::BeginRootRotation { root: root(2) }),
    );
    // Re-encrypts a version with the new root key, if its current ciphertext is `old`.
    let reseal_version = |version: u32, old: Sealed| Op::Reseal {
        name: "k".to_owned(),
        version,
        expected: old.digest(),
        sealed: sealed(2, 9),
    };
    let end = |id| proposal(id, Op::EndRootRotation { epoch: 2 });

    // The rotation can't end while version 2 is still encrypted with the old root key.
    assert_eq!(
        run(&mut state, &proposal(4, reseal_version(1, sealed(1, 1)))),
        Outcome::Done
    );
    assert_eq!(
        run(&mut state, &end(5)),
        rejected(Rejection::RecordsOfOlderEpoch)
    );

    // Version 2 is re-encrypted only if the request names its actual ciphertext.
    let wrong = run(&mut state, &proposal(6, reseal_version(2, sealed(1, 7))));
    assert_eq!(wrong, rejected(Rejection::Changed));
    assert_eq!(
        run(&mut state, &proposal(7, reseal_version(2, sealed(1, 2)))),
        Outcome::Done
    );
    assert_eq!(run(&mut state, &end(8)), Outcome::Done);

    // The key has no version 3.
    let absent = run(&mut state, &proposal(9, reseal_version(3, sealed(1, 2))));
    assert_eq!(absent, rejected(Rejection::NotFound));
}

#[test]
fn a_key_has_a_limited_number_of_versions() {
    let mut state = with_key();
    let all: Vec<Proposal> = (2..=KEY_VERSIONS_MAX)
        .map(|number| add(u128::from(number), 1, number))
        .collect();
    let (outcomes, _) = state.apply(&command(&all));
    assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Done));
    let next = KEY_VERSIONS_MAX + 1;
    let one_more = run(&mut state, &add(u128::from(next), 1, next));
    assert_eq!(one_more, rejected(Rejection::TooMany));
    run(&mut state, &delete(1_000_000, "k"));
    assert_eq!(state.counts(), Default::default());
}

#[test]
fn a_restored_version_needs_its_key() {
    let mut state = with_key();
    run(&mut state, &delete(2, "k"));
    let restore_id = 9;
    let begin = Op::BeginRestore {
        restore_id,
        cluster_id: ClusterId([8; 16]),
        roots: vec![root(1)],
    };
    assert_eq!(run(&mut state, &proposal(3, begin)), Outcome::Done);

    let used = VersionRecord {
        stage: VersionStage::Used,
        ..version(1, 2)
    };
    let restore = |number: u32| Op::LoadVersion {
        restore_id,
        name: "k".to_owned(),
        number,
        record: used.clone(),
    };

    // Version 2 can be loaded only after its key.
    let early = run(&mut state, &proposal(4, restore(2)));
    assert_eq!(early, rejected(Rejection::NotFound));

    let (name, record) = ("k".to_owned(), key(1, 1));
    let key = Op::LoadKey {
        restore_id,
        name,
        record,
    };
    assert_eq!(run(&mut state, &proposal(5, key)), Outcome::Done);
    assert_eq!(run(&mut state, &proposal(6, restore(2))), Outcome::Done);

    // The ciphertext of version 1 belongs in the key's record, not in a version record.
    let first = run(&mut state, &proposal(7, restore(1)));
    assert_eq!(first, rejected(Rejection::InvalidRecord));
    assert_eq!(state.version("k", 2), Some(&used));
}

/// Repeatedly creating and removing a key keeps only the latest `KEY_REMOVED_MAX` removed keys.
#[test]
fn the_oldest_deleted_keys_of_a_name_are_purged_at_the_limit() {
    let mut state = with_key();
    // Remove key 1 an hour before all later keys.
    run(&mut state, &removal(2, Timestamp::ZERO));
    run(&mut state, &proposal(3, Op::PassHour { hour: 0 }));
    for number in 1..=KEY_REMOVED_MAX as u128 {
        assert_eq!(run(&mut state, &create(number * 10, "k")), Outcome::Created);
        let outcome = run(&mut state, &removal(number * 10 + 1, Timestamp::ZERO));
        assert_eq!(outcome, Outcome::Deleted);
    }
    assert_eq!(state.counts().deleted, KEY_REMOVED_MAX);
    assert!(state.removed_record("k", 1).is_none() && state.removed_record("k", 10).is_some());
}
