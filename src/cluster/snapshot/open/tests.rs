//! Tests of opening snapshot files: only a complete one is accepted, and its operations restore the
//! original state.
//!
//! `record_sealer(&[1])` has the sample root key 1. `cluster(&seals, 500, 200)` is a state with 500
//! keys of 200 bytes each, one policy and one identity. The argument of `batches` is any restore
//! ID.

use keswick_base::limits::BATCH_BYTES_MAX;
use keswick_state_machine::level::supported;
use keswick_state_machine::{Command, Outcome, image};

use super::*;
use crate::test_samples::{
    apply, backup, bootstrapped, cluster, encrypt_snapshot, record_sealer, root_key, rotate,
};

/// A request ID that the sample states have not used.
const UNUSED_REQUEST_ID: u128 = 9;

fn open(content: &[u8], seals: &RecordSealer) -> Result<OpenedSnapshot, OpenSnapshotError> {
    OpenedSnapshot::open(content, &State::default(), seals)
}

fn apply_ops(state: &mut State, ops: Vec<Op>) -> Result<(), Rejection> {
    let proposals = keswick_raft::new_proposals(ops).expect("request IDs");
    Outcome::first_rejection(&state.apply(&Command { proposals }).0)
}

#[test]
fn a_backup_restores_what_was_backed_up() {
    let old_seals = record_sealer(&[1]);
    let old = cluster(&old_seals, 500, 200);
    let opened = open(&backup(&old_seals, &old), &old_seals).expect("a backup");
    let mut new = bootstrapped(&old_seals);
    assert_ne!(new.content_digest(), old.content_digest());
    for batch in opened.batches(5) {
        assert!(batch.len() <= BATCH_PROPOSALS_MAX);
        let bytes: usize = batch.iter().map(Op::size_hint).sum();
        assert!(bytes <= BATCH_BYTES_MAX, "{bytes}");
        apply_ops(&mut new, batch).expect("applied");
    }
    assert_eq!(new.content_digest(), old.content_digest());
    assert_eq!(new.restore_in_progress(), None);
    assert_eq!(new.cluster_id(), old.cluster_id());
    assert!(new.key("key-7") == old.key("key-7"));
}

#[test]
fn rotated_keys_are_restored_with_their_versions() {
    let seals = record_sealer(&[1]);
    let mut old = cluster(&seals, 3, 20);
    for value in [b"two", b"new"] {
        rotate(&seals, &mut old, "key-1", value);
    }
    let content = backup(&seals, &old.for_snapshot());
    let opened = open(&content, &seals).expect("a backup");
    assert_eq!(opened.counts().versions, 2);
    let mut new = bootstrapped(&seals);
    let level = supported();
    apply(&mut new, UNUSED_REQUEST_ID, Op::RaiseLevel { level });
    opened
        .batches(5)
        .try_for_each(|batch| apply_ops(&mut new, batch))
        .expect("restored");
    assert_eq!(new.content_digest(), old.content_digest());
    assert!(new.versions_of("key-1").eq(old.versions_of("key-1")));
}

#[test]
fn batches_of_large_records_have_fewer_operations() {
    let seals = record_sealer(&[1]);
    let key_bytes = 14_000;
    let state = cluster(&seals, 12, key_bytes);
    let opened = open(&backup(&seals, &state), &seals).expect("a backup");
    let lengths: Vec<usize> = opened.batches(5).map(|batch| batch.len()).collect();
    // A batch has its keys and up to three small operations: the policy, the identity, and the
    // start or the end.
    let length_max = BATCH_BYTES_MAX / key_bytes + 3;
    assert!(
        lengths.iter().all(|length| *length <= length_max),
        "{lengths:?}"
    );
    // One operation for each key, and four for the start, the policy, the identity and the end.
    assert_eq!(lengths.iter().sum::<usize>(), 12 + 4);
}

#[test]
fn an_empty_backup_is_valid() {
    let seals = record_sealer(&[1]);
    let content = backup(&seals, &bootstrapped(&seals));
    let opened = open(&content, &seals).expect("a backup");
    assert_eq!(opened.batches(1).count(), 1);
}

#[test]
fn a_truncated_or_modified_backup_is_rejected() {
    let seals = record_sealer(&[1]);
    let content = backup(&seals, &cluster(&seals, 300, 10_000));
    let open = |content: &[u8]| {
        OpenedSnapshot::open(content, &State::default(), &seals)
            .err()
            .expect("refused")
    };
    // The file has a header of 60 bytes, and then chunks of 1 MiB, each with a tag of 16 bytes.
    let header = 60;
    let chunk = (1 << 20) + 16;

    for length in [
        0,
        7,
        header - 1,
        header,
        header + 15,
        header + chunk,
        content.len() - 1,
    ] {
        let error = open(&content[..length]);
        assert!(
            matches!(error, OpenSnapshotError::Sealed(_)),
            "{length}: {error}"
        );
    }

    for offset in (0..header).chain([header, header + chunk, content.len() - 1]) {
        let mut flipped = content.clone();
        flipped[offset] ^= 0x80;
        let error = open(&flipped);
        let is_expected = matches!(
            error,
            OpenSnapshotError::Sealed(_) | OpenSnapshotError::UnknownRootKey { .. }
        );
        assert!(is_expected, "{offset}: {error}");
    }

    // Swap two chunks, and leave one out.
    let (first, second) = (header..header + chunk, header + chunk..header + 2 * chunk);
    let parts = [
        &content[..header],
        &content[second.clone()],
        &content[first.clone()],
    ];
    let swapped = [&parts.concat()[..], &content[second.end..]].concat();
    let missing = [&content[..first.end], &content[second.end..]].concat();
    for bad in [swapped, missing] {
        let error = open(&bad);
        assert!(matches!(error, OpenSnapshotError::Sealed(_)), "{error}");
    }
}

#[test]
fn the_error_for_a_missing_root_key_includes_its_id() {
    let old_seals = record_sealer(&[1]);
    let content = backup(&old_seals, &cluster(&old_seals, 1, 10));
    let error = open(&content, &record_sealer(&[2]))
        .err()
        .expect("refused")
        .to_string();
    assert!(error.contains(&root_key(1).id().to_string()), "{error}");
    assert!(open(&content, &record_sealer(&[2, 1])).is_ok());
}

/// During a root key rotation, records are encrypted with both the old and the new key.
#[test]
fn a_backup_needs_the_root_keys_of_all_its_records() {
    let both_seals = record_sealer(&[2, 1]);
    let mut state = cluster(&record_sealer(&[1]), 3, 10);
    let next = both_seals
        .next_root_key_op(&state, root_key(2).id())
        .expect("a proposal");
    apply(&mut state, UNUSED_REQUEST_ID, next);
    let content = backup(&both_seals, &state);
    let error = open(&content, &record_sealer(&[2])).err();
    assert!(
        matches!(error, Some(OpenSnapshotError::Seal(_))),
        "{error:?}"
    );
    assert!(open(&content, &both_seals).is_ok());
}

/// A snapshot file can be authentic and still have content that no cluster may restore.
#[test]
fn an_authentic_backup_with_invalid_content_is_rejected() {
    let seals = record_sealer(&[1]);
    let state = cluster(&seals, 2, 10);
    let sealer = seals.current_sealer(&state).expect("a sealer");
    let garbage = encrypt_snapshot(&sealer, b"garbage that is sealed");
    let error = open(&garbage, &seals).err();
    assert!(
        matches!(error, Some(OpenSnapshotError::Image(_))),
        "{error:?}"
    );

    // Each bootstrap draws a new cluster ID, so this content doesn't match the sealer of `state`.
    let mut image = Vec::new();
    image::write(&bootstrapped(&seals), &mut image).expect("an image");
    let from_another_cluster = encrypt_snapshot(&sealer, &image);
    let error = open(&from_another_cluster, &seals).err();
    assert!(
        matches!(error, Some(OpenSnapshotError::Contradiction)),
        "{error:?}"
    );

    // A snapshot of a state with an unfinished restore.
    let mut unfinished = bootstrapped(&seals);
    let begin = Op::BeginRestore {
        restore_id: 3,
        cluster_id: state.cluster_id().expect("an id"),
        roots: state.roots().to_vec(),
    };
    apply(&mut unfinished, UNUSED_REQUEST_ID, begin);
    let content = backup(&seals, &unfinished);
    let error = open(&content, &seals).err();
    assert!(
        matches!(error, Some(OpenSnapshotError::Contradiction)),
        "{error:?}"
    );
}

#[test]
fn a_snapshot_shares_the_keys_of_a_similar_state() {
    let seals = record_sealer(&[1]);
    let old = cluster(&seals, 3, 20);
    let mut current = old.clone();
    rotate(&seals, &mut current, "key-1", b"two");

    let content = backup(&seals, &old);
    let opened = OpenedSnapshot::open(content.as_slice(), &current, &seals).expect("a backup");
    assert_eq!(*opened.state(), old);

    let key = |state: &State| state.key("key-2").map(std::ptr::from_ref);
    assert_eq!(key(opened.state()), key(&current));
}

#[test]
fn a_record_that_no_operation_restores_is_rejected() {
    let seals = record_sealer(&[1]);
    let mut rotated = cluster(&seals, 3, 20);
    rotate(&seals, &mut rotated, "key-1", b"two");

    // Copy all records but that of the key itself, so that its second version has no key.
    let mut orphaned = State::default();
    for (id, value) in rotated.records().filter(|(id, _)| id.name != "key-1") {
        orphaned.load(&id.to_bytes(), &value).expect("a record");
    }

    let error = open(&backup(&seals, &orphaned), &seals).err();
    assert!(
        matches!(
            error,
            Some(OpenSnapshotError::Rejected(Rejection::DigestMismatch))
        ),
        "{error:?}"
    );
}
