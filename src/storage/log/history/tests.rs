//! Tests with leaders whose logs match this node's log or diverge from it.
//!
//! `log_id` and `entry` take the term first and the index second.
//!
//! `LogHistory::compare` takes the parts of a leader's append request: its vote, the log ID before
//! the new entries, the fingerprints (hashes) of the entries up to that ID, and the new entries. It
//! returns `Ok(true)` if the leader has shown that it has all committed entries, `Ok(false)` if
//! that is still open, and an error if the logs contradict each other.
//!
//! A snapshot is a *successor* if its state can have evolved from this node's state. Its *list of
//! leaders* has the first entry of each term. A key or a key version is identified by the ID of the
//! request that created it.

use crate::types::new_log_id;
use keswick_base::clock::Timestamp;
use keswick_crypto::at_rest::ClusterId;
use keswick_state_machine::level::KEY_VERSIONS_LEVEL;
use keswick_state_machine::{
    Command, KeyKind, KeyRecord, Op, Proposal, RootKeyInfo, Sealed, SealedVersion, VersionRecord,
    VersionStage,
};

use super::*;

const NO_FINGERPRINTS: &[EntryFingerprint] = &[];
const NO_ENTRIES: &[Entry] = &[];

fn log_id(term: u64, index: u64) -> LogId {
    new_log_id(term, 1, index)
}

/// Returns an entry with one request, or a blank entry if `request_id` is 0.
fn entry(term: u64, index: u64, request_id: u128) -> Entry {
    let op = Op::DeleteKey {
        name: "key".to_owned(),
    };
    let proposals = vec![Proposal { request_id, op }];
    Entry {
        log_id: log_id(term, index),
        payload: match request_id {
            0 => EntryPayload::Blank,
            _ => EntryPayload::Normal(Command { proposals }.into()),
        },
    }
}

fn fingerprints(entries: &[Entry]) -> Vec<(LogId, EntryFingerprint)> {
    entries
        .iter()
        .map(|entry| (entry.log_id, fingerprint_of(entry)))
        .collect()
}

/// Returns a log with entries 0 to 9 of term 3, committed up to 6.
fn history() -> (LogHistory, Vec<Entry>) {
    let entries: Vec<Entry> = (0..10).map(|index| entry(3, index, index.into())).collect();
    let history = LogHistory::default();
    history.record_vote(Vote::new_committed(3, 1));
    history.record_appended(fingerprints(&entries));
    history.record_committed(Some(log_id(3, 6)));
    (history, entries)
}

#[test]
fn a_leader_whose_log_differs_only_in_uncommitted_entries_is_accepted() {
    let (history, entries) = history();
    let vote = Vote::new_committed(4, 2);
    let compare = |before: Option<LogId>, entries: &[Entry]| {
        let sent_fingerprints =
            before.map_or_else(Vec::new, |before| history.fingerprints_up_to(before));
        history.compare(&vote, before, &sent_fingerprints, entries)
    };
    assert_eq!(compare(None, NO_ENTRIES), Ok(false));
    assert_eq!(compare(None, &entries[..6]), Ok(false));
    assert_eq!(compare(None, &entries[..7]), Ok(true));
    assert_eq!(compare(Some(log_id(3, 5)), NO_ENTRIES), Ok(false));
    assert_eq!(compare(Some(log_id(3, 9)), NO_ENTRIES), Ok(true));
    // An uncommitted entry may be replaced.
    assert_eq!(compare(Some(log_id(3, 6)), &[entry(4, 7, 0)]), Ok(true));
    // Nothing is confirmed until Raft has gone back to the point where the logs diverge.
    assert_eq!(compare(Some(log_id(4, 8)), NO_ENTRIES), Ok(false));
    assert_eq!(compare(Some(log_id(4, 50)), &[entry(4, 51, 7)]), Ok(false));
}

#[test]
fn a_leader_that_lacks_committed_entries_is_detected() {
    let (history, _) = history();
    let vote = Vote::new_committed(4, 2);
    let result = history.compare(
        &vote,
        Some(log_id(3, 4)),
        NO_FINGERPRINTS,
        &[entry(4, 5, 0)],
    );
    let own = log_id(3, 6);
    let theirs = log_id(4, 5);
    assert_eq!(result, Err(Contradiction { own, theirs }));
    let result = history.compare(&vote, Some(log_id(2, 6)), NO_FINGERPRINTS, NO_ENTRIES);
    let theirs = log_id(2, 6);
    assert_eq!(result, Err(Contradiction { own, theirs }));
    // A former leader's message is not a contradiction, because Raft rejects it anyway.
    history.record_vote(Vote::new(5, 3));
    assert_eq!(
        history.compare(&vote, Some(log_id(2, 6)), NO_FINGERPRINTS, NO_ENTRIES),
        Ok(false)
    );
}

/// The leader of term 3 was rolled back to an older disk, and then led term 3 again.
#[test]
fn different_entries_with_the_same_log_id_are_detected() {
    let (history, entries) = history();
    let vote = Vote::new_committed(3, 1);
    let other = LogHistory::default();
    let others: Vec<Entry> = (0..12)
        .map(|index| match index {
            // Entry 9 is the same in both logs, but entry 8 before it differs.
            0..=7 | 9 => entry(3, index, index.into()),
            _ => entry(3, index, 100 + u128::from(index)),
        })
        .collect();
    other.record_appended(fingerprints(&others));

    for last in [7, 8, 9] {
        let before = log_id(3, last);
        let result = history.compare(
            &vote,
            Some(before),
            &other.fingerprints_up_to(before),
            NO_ENTRIES,
        );
        assert_eq!(result.is_ok(), last == 7, "{last}: {result:?}");
        let result = history.compare(
            &vote,
            None,
            NO_FINGERPRINTS,
            &others[..=usize::try_from(last).expect("a small number")],
        );
        assert_eq!(result.is_ok(), last == 7, "{last}: {result:?}");
    }

    assert_eq!(
        history.compare(&vote, None, NO_FINGERPRINTS, &entries),
        Ok(true)
    );
}

/// This node has committed entry 6 of term 3.
#[test]
fn a_snapshot_must_include_all_committed_entries() {
    let (history, _) = history();
    let vote = Vote::new_committed(4, 2);

    for (last, is_accepted) in [
        // The snapshot ends with the committed entry, or after it.
        (log_id(3, 6), true),
        (log_id(4, 20), true),
        // An older snapshot of the same log is harmless, because Raft doesn't install it.
        (log_id(3, 3), true),
        // An earlier leader can't have written an entry after the committed one.
        (log_id(2, 20), false),
        // A later leader can't have written an entry before the committed one.
        (log_id(4, 3), false),
        // This node has committed an entry of another term at that index.
        (log_id(2, 5), false),
    ] {
        let (is_successor, no_leaders) = (true, LeaderHistory::default());
        let result = history.compare_snapshot(&vote, last, is_successor, no_leaders);
        assert_eq!(result.is_ok(), is_accepted, "{last}: {result:?}");
    }

    let compare = |vote: &Vote, is_successor: bool, leaders: &[LogId]| {
        let leaders = LeaderHistory::new(leaders.to_vec()).expect("leaders of a log");
        history.compare_snapshot(vote, log_id(4, 20), is_successor, leaders)
    };
    let contradiction = Err(Contradiction {
        own: log_id(3, 6),
        theirs: log_id(4, 20),
    });

    // A snapshot that can't be a successor is an error, unless a former leader sent it.
    let is_successor = false;
    assert_eq!(compare(&vote, is_successor, &[]), contradiction);
    let former_leader = Vote::new_committed(2, 2);
    assert_eq!(compare(&former_leader, is_successor, &[]), Ok(()));

    // Even for a successor, the list of leaders can reveal a diverged log: if term 4 begins at
    // index 6, it has overwritten the committed entry.
    let is_successor = true;
    let keeps_entry_6 = [log_id(3, 0), log_id(4, 7)];
    let overwrites_entry_6 = [log_id(3, 0), log_id(4, 6)];
    assert_eq!(compare(&vote, is_successor, &keeps_entry_6), Ok(()));
    assert_eq!(
        compare(&vote, is_successor, &overwrites_entry_6),
        contradiction
    );
}

#[test]
fn the_leader_list_is_kept_when_a_snapshot_replaces_the_log() {
    let (history, _) = history();
    history.record_appended(fingerprints(&[entry(4, 10, 1), entry(4, 11, 2)]));
    let first_entries = [log_id(3, 0), log_id(4, 10)];
    assert_eq!(
        history.leaders_up_to(log_id(4, 11)).first_entries(),
        first_entries
    );

    // The node's own Raft snapshot replaces the log.
    history.reset_to_snapshot(log_id(4, 11));
    assert_eq!(
        history.leaders_up_to(log_id(4, 11)).first_entries(),
        first_entries
    );

    // A Raft snapshot from a leader replaces the log.
    let last = log_id(6, 50);
    let leaders = [
        first_entries[0],
        first_entries[1],
        log_id(5, 20),
        log_id(6, 40),
    ];
    let vote = Vote::new_committed(6, 2);
    let others = LeaderHistory::new([&leaders[..], &[log_id(7, 60)]].concat()).expect("leaders");
    assert_eq!(
        history.compare_snapshot(&vote, last, /* is_successor */ true, others),
        Ok(())
    );
    history.reset_to_snapshot(last);
    assert_eq!(history.leaders_up_to(last).first_entries(), leaders);

    // A Raft snapshot without a list of leaders replaces the log.
    history.reset_to_snapshot(log_id(6, 70));
    assert_eq!(
        history.leaders_up_to(log_id(6, 70)).first_entries(),
        [log_id(6, 70)]
    );
}

#[test]
fn dropped_fingerprints_are_not_compared() {
    let (history, _) = history();
    let vote = Vote::new_committed(4, 2);

    // The entries 0 to 7 remain.
    history.truncate_from(8);
    assert!(history.fingerprints_up_to(log_id(3, 8)).is_empty());
    assert_eq!(history.fingerprints_up_to(log_id(3, 7)).len(), 8);
    assert!(history.fingerprints_up_to(log_id(4, 7)).is_empty());

    history.reset_to_snapshot(log_id(3, 7));
    assert!(history.fingerprints_up_to(log_id(3, 7)).is_empty());
    assert_eq!(
        history.compare(&vote, Some(log_id(2, 3)), NO_FINGERPRINTS, NO_ENTRIES),
        Ok(false)
    );

    // These entries follow a Raft snapshot.
    history.record_appended(fingerprints(&[entry(4, 30, 1), entry(4, 31, 2)]));
    assert_eq!(history.fingerprints_up_to(log_id(4, 31)).len(), 2);

    // Appending more entries than the history holds drops the oldest fingerprints.
    let capacity = u64::try_from(HISTORY_FINGERPRINTS_MAX).expect("a small number");
    let (first, excess) = (32, 8);
    let last = first + capacity + excess - 1;
    let entries: Vec<Entry> = (first..=last).map(|index| entry(4, index, 3)).collect();
    history.record_appended(fingerprints(&entries));
    assert!(history.fingerprints_up_to(log_id(4, 31)).is_empty());

    // The newest ones remain, and a query returns as many as one request carries.
    let newest = history.fingerprints_up_to(log_id(4, last));
    assert_eq!(newest.len(), HISTORY_FINGERPRINTS_SENT);
}

/// Returns bytes that look like a ciphertext of the first root key.
fn dummy_ciphertext() -> Sealed {
    let mut bytes = vec![7; 100];
    // Format version 1, and epoch 1 in four bytes.
    bytes[..5].copy_from_slice(&[1, 0, 0, 0, 1]);
    bytes.into()
}

/// Returns the state after `ops`, each of which is paired with its request ID.
fn state_after(ops: &[(u128, Op)]) -> State {
    let mut state = State::default();
    for (request_id, op) in ops {
        let proposals = vec![Proposal {
            request_id: *request_id,
            op: op.clone(),
        }];
        state.apply(&Command { proposals });
    }
    state
}

fn create(name: &str) -> Op {
    let record = KeyRecord {
        request_id: 0,
        versions: vec![SealedVersion {
            version: 1,
            sealed: dummy_ciphertext(),
        }],
        created_at: Timestamp::ZERO,
        kind: KeyKind::Encryption,
    };
    Op::CreateKey {
        name: name.to_owned(),
        record,
    }
}

fn delete(name: &str) -> Op {
    Op::DeleteKey {
        name: name.to_owned(),
    }
}

/// ID of the request that creates the key `a`.
const KEY_A: u128 = 2;

/// Returns the requests that bootstrap a cluster, and create the keys `a` and `b`.
fn two_keys() -> [(u128, Op); 3] {
    let bootstrap = Op::Bootstrap {
        cluster_id: ClusterId([1; 16]),
        root: RootKeyInfo {
            epoch: 1,
            key_id: [2; 8],
            check: [3; 32],
        },
        keys_elsewhere: false,
    };
    [(1, bootstrap), (KEY_A, create("a")), (3, create("b"))]
}

/// Returns the state after [`two_keys`] and `more`.
fn state_with(more: &[(u128, Op)]) -> State {
    state_after(&[&two_keys()[..], more].concat())
}

/// A Raft snapshot from a diverged log lacks more keys than were ever deleted.
#[test]
fn a_successor_state_cannot_lack_more_keys_than_were_deleted() {
    let before = state_with(&[]);
    assert_eq!(before.counts().keys, 2);

    assert!(is_possible_successor(&State::default(), &before));
    assert!(is_possible_successor(
        &before,
        &state_with(&[(4, create("c"))])
    ));
    assert!(is_possible_successor(
        &before,
        &state_with(&[(4, delete("a"))])
    ));
    let recreation = [(4, delete("a")), (5, create("a"))];
    assert!(is_possible_successor(&before, &state_with(&recreation)));

    // The key `b` is missing without a deletion, or another request has created it.
    let [bootstrap, create_a, _] = two_keys();
    let without_b = [bootstrap.clone(), create_a.clone()];
    assert!(!is_possible_successor(&before, &state_after(&without_b)));
    let with_other_b = [bootstrap, create_a, (9, create("b"))];
    assert!(!is_possible_successor(&before, &state_after(&with_other_b)));

    // A deletion can't be undone.
    assert!(!is_possible_successor(&state_with(&recreation), &before));
}

#[test]
fn a_successor_state_lacks_versions_only_if_their_key_was_deleted() {
    let before = state_with(&[]);
    let level = KEY_VERSIONS_LEVEL;
    // Returns the request `id`, which adds the version `number` to the key `a`.
    let rotate = |id: u128, number: u32| {
        let record = VersionRecord {
            request_id: 0,
            stage: VersionStage::Added,
            sealed: dummy_ciphertext(),
            created_at: Timestamp::ZERO,
        };
        let added = Op::AddVersion {
            name: "a".to_owned(),
            key: KEY_A,
            number,
            record,
        };
        (id, added)
    };
    let raise = (10, Op::RaiseLevel { level });
    let rotated = state_with(&[raise.clone(), rotate(11, 2), rotate(12, 3)]);
    assert_eq!(rotated.counts().versions, 2);
    assert!(is_possible_successor(&before, &rotated));
    assert!(!is_possible_successor(&rotated, &before));

    // Another request has created version 3, so the original version 3 is lost.
    let other = state_with(&[raise.clone(), rotate(11, 2), rotate(13, 3)]);
    assert!(!is_possible_successor(&rotated, &other));

    // Only the deletion of `a` explains that its version 3 is missing.
    let deleted = state_with(&[raise.clone(), rotate(11, 2), (14, delete("a"))]);
    assert!(is_possible_successor(&rotated, &deleted));
    let another = state_with(&[raise, rotate(11, 2), (14, delete("b"))]);
    assert!(
        !is_possible_successor(&rotated, &another),
        "b was deleted, and a lacks a version"
    );
}

/// A repeated restore starts from scratch, so a Raft snapshot taken during it may have fewer keys
/// than before.
#[test]
fn a_state_during_a_repeated_restore_may_have_fewer_keys() {
    let cluster_id = ClusterId([1; 16]);
    let root = RootKeyInfo {
        epoch: 1,
        key_id: [2; 8],
        check: [3; 32],
    };
    let bootstrap = Op::Bootstrap {
        cluster_id,
        root: root.clone(),
        keys_elsewhere: false,
    };
    let begin = |restore_id| Op::BeginRestore {
        restore_id,
        cluster_id,
        roots: vec![root.clone()],
    };

    let restore = |restore_id, name: &str| {
        let record = KeyRecord {
            request_id: 9,
            versions: vec![SealedVersion {
                version: 1,
                sealed: dummy_ciphertext(),
            }],
            created_at: Timestamp::ZERO,
            kind: KeyKind::Encryption,
        };
        Op::LoadKey {
            restore_id,
            name: name.to_owned(),
            record,
        }
    };

    let interrupted = [
        (1, bootstrap),
        (2, begin(5)),
        (3, restore(5, "a")),
        (4, restore(5, "b")),
        (5, restore(5, "c")),
    ];
    let repeated = [(6, begin(6)), (7, restore(6, "a"))];

    let own = state_after(&interrupted);
    let later = state_after(&[&interrupted[..], &repeated[..]].concat());
    assert_eq!((own.counts().keys, later.counts().keys), (3, 1));
    assert!(is_possible_successor(&own, &later));
}
