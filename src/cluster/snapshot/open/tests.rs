//! Tests of opening snapshot files: only a complete one is accepted, and its operations restore the
//! original state.

use keswick_base::limits::BATCH_BYTES_MAX;
use keswick_state_machine::image;

use super::*;
use crate::test_samples::{apply, backup, bootstrapped, cluster, root_key, rotate, sealed, seals};

#[test]
fn a_backup_restores_what_was_backed_up() {
    let of_old = seals(&[1]);
    let old = cluster(&of_old, 500, 200);
    let opened = OpenedSnapshot::open(backup(&of_old, &old).as_slice(), &of_old).expect("a backup");
    let mut new = bootstrapped(&of_old);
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
fn restoring_rotated_keys_requires_the_feature_level_for_versions() {
    let seals = seals(&[1]);
    let mut old = cluster(&seals, 3, 20);
    for value in [b"two", b"new"] {
        rotate(&seals, &mut old, "key-1", value);
    }
    let content = backup(&seals, &old.for_snapshot());
    let opened = OpenedSnapshot::open(content.as_slice(), &seals).expect("a backup");
    assert_eq!(opened.counts().versions, 2);
    let mut new = bootstrapped(&seals);
    let refused = opened
        .batches(5)
        .try_for_each(|batch| apply_ops(&mut new, batch));
    assert_eq!(refused, Err(Rejection::LevelTooLow));
    let mut new = bootstrapped(&seals);
    let level = supported();
    apply(&mut new, 4, Op::RaiseLevel { level });
    let mut batches = opened.batches(5);
    let restored = batches.try_for_each(|batch| apply_ops(&mut new, batch));
    restored.expect("restored");
    assert_eq!(new.content_digest(), old.content_digest());
    assert!(new.versions_of("key-1").eq(old.versions_of("key-1")));
}

#[test]
fn batches_of_large_records_have_fewer_operations() {
    let seals = seals(&[1]);
    let state = cluster(&seals, 12, 14_000);
    let opened = OpenedSnapshot::open(backup(&seals, &state).as_slice(), &seals).expect("a backup");
    let lengths: Vec<usize> = opened.batches(5).map(|batch| batch.len()).collect();
    assert!(lengths.iter().all(|length| *length <= 6), "{lengths:?}");
    assert_eq!(lengths.iter().sum::<usize>(), 12 + 4);
}

#[test]
fn an_empty_backup_is_valid() {
    let seals = seals(&[1]);
    let content = backup(&seals, &bootstrapped(&seals));
    let opened = OpenedSnapshot::open(content.as_slice(), &seals).expect("a backup");
    assert_eq!(opened.batches(1).count(), 1);
}

#[test]
fn a_truncated_or_modified_backup_is_rejected() {
    let seals = seals(&[1]);
    let content = backup(&seals, &cluster(&seals, 300, 10_000));
    let open = |content: &[u8]| {
        OpenedSnapshot::open(content, &seals)
            .err()
            .expect("refused")
    };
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
    for place in (0..header).chain([header, header + chunk, content.len() - 1]) {
        let mut flipped = content.clone();
        flipped[place] ^= 0x80;
        let error = open(&flipped);
        let is_named = matches!(
            error,
            OpenSnapshotError::Sealed(_) | OpenSnapshotError::UnknownRootKey { .. }
        );
        assert!(is_named, "{place}: {error}");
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
    let of_old = seals(&[1]);
    let content = backup(&of_old, &cluster(&of_old, 1, 10));
    let error = OpenedSnapshot::open(content.as_slice(), &seals(&[2]));
    let error = error.err().expect("refused").to_string();
    assert!(error.contains(&root_key(1).id().to_string()), "{error}");
    assert!(OpenedSnapshot::open(content.as_slice(), &seals(&[2, 1])).is_ok());
}

/// During a root key rotation, records are encrypted with both the old and the new key.
#[test]
fn a_backup_needs_the_root_keys_of_all_its_records() {
    let both = seals(&[2, 1]);
    let mut state = cluster(&seals(&[1]), 3, 10);
    let next = both
        .next_root_key_op(&state, root_key(2).id())
        .expect("a proposal");
    apply(&mut state, 4, next);
    let content = backup(&both, &state);
    let error = OpenedSnapshot::open(content.as_slice(), &seals(&[2])).err();
    assert!(
        matches!(error, Some(OpenSnapshotError::Seal(_))),
        "{error:?}"
    );
    assert!(OpenedSnapshot::open(content.as_slice(), &both).is_ok());
}

/// A snapshot file can be authentic and still have content that no cluster may restore.
#[test]
fn an_authentic_backup_with_invalid_content_is_rejected() {
    let seals = seals(&[1]);
    let state = cluster(&seals, 2, 10);
    let sealer = seals.current_sealer(&state).expect("a sealer");
    let garbage = sealed(&sealer, b"garbage that is sealed");
    let error = OpenedSnapshot::open(garbage.as_slice(), &seals).err();
    assert!(
        matches!(error, Some(OpenSnapshotError::Image(_))),
        "{error:?}"
    );

    let mut image = Vec::new();
    image::write(&bootstrapped(&seals), &mut image).expect("an image");
    let of_another = sealed(&sealer, &image);
    let error = OpenedSnapshot::open(of_another.as_slice(), &seals).err();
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
    apply(&mut unfinished, 9, begin);
    let content = backup(&seals, &unfinished);
    let error = OpenedSnapshot::open(content.as_slice(), &seals).err();
    assert!(
        matches!(error, Some(OpenSnapshotError::Contradiction)),
        "{error:?}"
    );
}
