//! Tests of the rules for removed keys. Where feature level 3 changes what an existing operation
//! does, they also check that level 2 behaves like the release that introduced it.
//!
//! All keys have the name `k`. The first argument of each helper is the ID of its request, and a
//! key is identified by the ID of the request that created it. So `create(3, "k")` creates key 3,
//! `removal(4, time)` removes the current key, and `add(6, 3, 2)` adds version 2 to key 3. Each
//! test starts with key 1.
//!
//! `key(1, 1)` is a sample key record. Its arguments only select a dummy ciphertext.

use keswick_base::clock::Timestamp;
use keswick_base::limits::KEY_REMOVED_MAX;

use super::versions::{add, create, rejected, removal, run, with_key};
use crate::level::{KEY_VERSIONS_LEVEL, REMOVED_KEY_RULES_LEVEL};
use crate::test_samples::{key, proposal};
use crate::{Level, Op, Outcome, Proposal, Rejection, RequestId, State};

/// The feature levels to test, and whether each has the rules of level 3.
const LEVELS: [(Level, bool); 2] = [(KEY_VERSIONS_LEVEL, false), (REMOVED_KEY_RULES_LEVEL, true)];

/// Returns a state with the key `k`, created by request 1.
fn at_level(level: Level) -> State {
    let mut state = with_key();
    // No other proposal of these tests has this ID.
    let unused_id = u128::MAX - 2;
    run(&mut state, &proposal(unused_id, Op::RaiseLevel { level }));
    state
}

/// Returns the time `seconds` after the creation of a sample key.
fn after(seconds: i64) -> Timestamp {
    let seconds = key(1, 1).created_at.seconds + seconds;
    Timestamp { seconds, nanos: 0 }
}

/// Builds the proposal `id` that makes the removed key `key` a part of the current key `to`. The
/// current key then decrypts the ciphertexts of the removed key, and uses its HMAC key.
fn add_with_hmac(id: RequestId, key: RequestId, to: RequestId) -> Proposal {
    let (name, gives_hmac) = ("k".to_owned(), true);
    proposal(
        id,
        Op::AddRemovedKey {
            name,
            key,
            to,
            gives_hmac,
        },
    )
}

#[test]
fn short_lived_keys_do_not_displace_a_long_lived_key() {
    const DAY: i64 = 24 * 3600;
    for (level, has_new_rules) in LEVELS {
        let mut state = at_level(level);
        // Key 1 lives for a day. More keys than can be kept are then removed at their creation.
        run(&mut state, &removal(2, after(DAY)));
        for number in 1..=KEY_REMOVED_MAX as u128 + 5 {
            let at = after(DAY + 10 * i64::try_from(number).expect("a number"));
            let (name, mut record) = ("k".to_owned(), key(1, 1));
            record.created_at = at;
            run(
                &mut state,
                &proposal(number * 10, Op::CreateKey { name, record }),
            );
            assert_eq!(
                run(&mut state, &removal(number * 10 + 1, at)),
                Outcome::Deleted
            );
        }
        assert_eq!(state.counts().deleted, KEY_REMOVED_MAX);
        assert_eq!(state.removed_record("k", 1).is_some(), has_new_rules);
    }
}

#[test]
fn a_restorable_removal_is_rejected_if_a_key_would_be_lost() {
    const RETENTION_HOURS: u32 = 5;
    let restorable_removal = |id, hours| {
        let (name, deleted_at) = ("k".to_owned(), after(0));
        proposal(
            id,
            Op::RemoveKeyRestorably {
                name,
                deleted_at,
                hours,
            },
        )
    };
    let mut state = at_level(REMOVED_KEY_RULES_LEVEL);

    // A key that is kept for 0 hours could not be restored.
    assert_eq!(
        run(&mut state, &restorable_removal(2, /* hours */ 0)),
        rejected(Rejection::InvalidRecord)
    );

    // Remove key 1, and then more keys, until the name has its maximum of removed keys.
    assert_eq!(
        run(&mut state, &restorable_removal(3, RETENTION_HOURS)),
        Outcome::Deleted
    );
    for number in 1..KEY_REMOVED_MAX as u128 {
        run(&mut state, &create(number * 10, "k"));
        assert_eq!(
            run(
                &mut state,
                &restorable_removal(number * 10 + 1, RETENTION_HOURS)
            ),
            Outcome::Deleted
        );
    }

    // One more removal would purge an earlier key, so it is rejected.
    run(&mut state, &create(4, "k"));
    assert_eq!(
        run(&mut state, &restorable_removal(5, RETENTION_HOURS)),
        rejected(Rejection::TooMany)
    );
    assert!(state.key("k").is_some() && state.removed_record("k", 1).is_some());
}

#[test]
fn removals_keep_their_order_if_a_clock_was_ahead() {
    for (level, has_new_rules) in LEVELS {
        let mut state = at_level(level);
        run(&mut state, &removal(2, after(3600)));
        run(&mut state, &create(3, "k"));
        run(&mut state, &removal(4, after(60)));
        let time = |id| {
            state
                .removed_record("k", id)
                .expect("a removed key")
                .deleted_at
        };
        assert_eq!(time(3) > time(1), has_new_rules);
    }
}

#[test]
fn a_new_request_for_the_same_addition_changes_no_hmac_key() {
    for (level, has_new_rules) in LEVELS {
        let mut state = at_level(level);
        let steps = [
            // Key 3 replaces key 1, and takes over its HMAC key.
            removal(2, after(1)),
            create(3, "k"),
            add_with_hmac(4, 1, 3),
            // Key 6 replaces key 3, and takes over the same HMAC key.
            removal(5, after(2)),
            create(6, "k"),
            add_with_hmac(7, 3, 6),
            // Another request repeats the addition.
            add_with_hmac(8, 3, 6),
        ];
        for step in steps {
            let outcome = run(&mut state, &step);
            assert!(!matches!(outcome, Outcome::Rejected(_)), "{step:?}");
        }

        // Key 6 must still use the HMAC key of key 1. Level 2 forgets that key 3 had taken it over,
        // so the repetition wrongly switches to the original HMAC key of key 3.
        let first = state.removed_record("k", 1).expect("a removed key");
        assert_eq!(first.provides_hmac_key(), has_new_rules);
    }
}

#[test]
fn a_rotation_is_rejected_if_an_added_key_has_taken_its_version_number() {
    for (level, has_new_rules) in LEVELS {
        let mut state = at_level(level);
        // Key 1 gets a version 2, is removed, and becomes a part of key 4.
        for step in [
            add(2, 1, 2),
            removal(3, after(1)),
            create(4, "k"),
            add_with_hmac(5, 1, 4),
        ] {
            run(&mut state, &step);
        }

        // Key 4 must now skip the version number 2.
        let outcome = run(&mut state, &add(6, 4, 2));
        assert_eq!(outcome == rejected(Rejection::Changed), has_new_rules);
        assert_eq!(run(&mut state, &add(7, 4, 3)), Outcome::Done);
    }
}
