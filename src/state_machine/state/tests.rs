//! Tests of reading the state and of loading stored records.

use super::*;
use crate::Op;
use crate::codec::CodecError;
use crate::limits::RECORD_BYTES_MAX;
use crate::test_samples::{bootstrap_proposal, bootstrap_proposal_with, command, key, proposal};

fn with_keys(names: &[&str]) -> State {
    let mut proposals = vec![bootstrap_proposal()];
    proposals.extend((10..).zip(names).map(|(request_id, name)| {
        let (name, record) = ((*name).to_owned(), key(1, 1));
        proposal(request_id, Op::CreateKey { name, record })
    }));
    let mut state = State::default();
    state.apply(&command(&proposals));
    state
}

#[test]
fn keys_are_listed_starting_at_a_name() {
    let state = with_keys(&["b", "a", "c", "aa"]);
    let names_from =
        |start| -> Vec<&str> { state.keys_from(start).map(|(name, _)| name).collect() };
    assert_eq!(names_from(""), ["a", "aa", "b", "c"]);
    assert_eq!(names_from("aa"), ["aa", "b", "c"]);
    assert_eq!(names_from("ab"), ["b", "c"]);
    assert_eq!(names_from("d"), [""; 0]);
}

#[test]
fn a_cluster_with_an_external_keystore_reports_external_keys() {
    for is_external in [false, true] {
        let mut state = State::default();
        state.apply(&command(&[bootstrap_proposal_with(is_external)]));
        assert_eq!(state.keys_elsewhere(), is_external);
    }
}

#[test]
fn a_clone_is_unaffected_by_later_changes() {
    let mut state = with_keys(&["a"]);
    let copy = state.clone();
    let name = "a".to_owned();
    state.apply(&command(&[proposal(2, Op::DeleteKey { name })]));
    assert!(copy.key("a").is_some() && state.key("a").is_none());
    assert_eq!(state.delete_epoch(), copy.delete_epoch() + 1);
    assert_ne!(state.digest(), copy.digest());
}

#[test]
fn an_empty_state_has_no_records() {
    assert_eq!(State::default().records().count(), 0);
    let none: [(Vec<u8>, Vec<u8>); 0] = [];
    let loaded = State::from_records(none).expect("no records");
    assert_eq!(loaded, State::default());
}

#[test]
fn an_invalid_record_is_rejected_and_changes_nothing() {
    let mut state = with_keys(&["a"]);
    let before = state.clone();
    let (_, value) = before.records().last().expect("a key");
    let mut load_error = |id: &[u8], value: &[u8]| state.load(id, value).expect_err("an error");

    // An encoded ID is one byte for the kind of the record, followed by its name.
    let unknown_kind_id = b"\xffa";
    let header_id = b"\x01";
    let key_id = b"\x04b";

    assert!(matches!(
        load_error(unknown_kind_id, &value),
        CodecError::UnknownRecord(id_length) if id_length == unknown_kind_id.len()
    ));

    // The value is a key, not a header.
    load_error(header_id, &value);

    let truncated = &value[..9];
    assert!(matches!(
        load_error(key_id, truncated),
        CodecError::Decode(_)
    ));

    let large = vec![1; RECORD_BYTES_MAX + 1];
    assert!(matches!(
        load_error(key_id, &large),
        CodecError::TooLarge { .. }
    ));

    assert_eq!(state, before);
}

/// The content digest covers only what a restore from a snapshot would copy. The full digest also
/// covers bookkeeping, such as the count of deletions.
#[test]
fn the_content_digest_covers_only_restored_records() {
    let mut state = with_keys(&["a", "b"]);
    let without_b = with_keys(&["a"]);
    assert_ne!(state.content_digest(), without_b.content_digest());
    let name = "b".to_owned();
    state.apply(&command(&[proposal(2, Op::DeleteKey { name })]));
    assert_eq!(state.content_digest(), without_b.content_digest());
    assert_ne!(state.digest(), without_b.digest());
}

#[test]
fn a_removal_and_a_restore_leave_the_attributes_in_place() {
    let mut state = with_keys(&["a"]);
    let (name, key) = (|| "a".to_owned(), 10);
    let edit = crate::KeyEdit {
        description: Some("x".repeat(1000)),
        ..crate::KeyEdit::default()
    };
    let raise = Op::RaiseLevel {
        level: crate::level::supported(),
    };
    let edit = Op::EditKey {
        name: name(),
        key,
        edit,
    };
    state.apply(&command(&[proposal(20, raise), proposal(21, edit)]));
    let before = state.clone();
    let shared = before.attributes("a", key).expect("attributes");

    let remove = Op::RemoveKey {
        name: name(),
        deleted_at: Timestamp::ZERO,
        hours: 1,
    };
    let restore = Op::RestoreKey { name: name(), key };
    for (request_id, op, exists) in [(22, remove, false), (23, restore, true)] {
        let (_, changes) = state.apply(&command(&[proposal(request_id, op)]));
        assert_eq!(state.key("a").is_some(), exists);
        assert!(std::ptr::eq(
            state.attributes("a", key).expect("attributes"),
            shared
        ));
        assert!(
            changes
                .iter()
                .all(|change| state.record(&change.id) == change.value)
        );
    }

    let released = state.released_bytes() - before.released_bytes();
    assert!((1..1000).contains(&released), "{released}");
}
