//! Checks that watchers of policies and identities are notified of those changes, and of no others.
//!
//! A watcher receives the "revision" of the last policy change, which is the number of log entries
//! applied by then: the entry at index 4 gives revision 5. `policies.since(revision)` lists the
//! records that have changed after a revision, or returns `None` if any of them may have changed.

use keswick_state_machine::{PolicyRecord, RecordId, RecordKind};

use super::*;

fn entry_at(index: u64, op: Op) -> Entry {
    Entry {
        log_id: log_id(1, index),
        payload: command(index, op),
    }
}

fn policy() -> PolicyRecord {
    PolicyRecord {
        allow: vec!["/v1/key/*".to_owned()],
        deny: Vec::new(),
        created_at: Timestamp::ZERO,
        created_by: "admin".to_owned(),
    }
}

/// Returns whether it is unknown which policies have changed since `revision`.
fn is_unknown_since(storage: &Storage, revision: u64) -> bool {
    let applied = storage.handle.applied().load();
    applied.policies.since(revision).is_none()
}

#[tokio::test]
async fn policy_watchers_are_notified_only_of_policy_changes() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    commit(&mut storage, entries(1, 0..3)).await;
    let mut changes = storage.handle.watch_policies();
    changes.mark_unchanged();

    let create = Op::CreateKey {
        name: "key".to_owned(),
        record: key(100),
    };
    commit(&mut storage, vec![entry_at(3, create)]).await;
    assert!(
        !changes.has_changed().expect("an open channel"),
        "a key is no policy"
    );

    let name = || "app".to_owned();
    let put = Op::PutPolicy {
        name: name(),
        policy: policy(),
    };
    commit(&mut storage, vec![entry_at(4, put)]).await;
    assert!(changes.has_changed().expect("an open channel"));
    assert_eq!(*changes.borrow_and_update(), 5);
    let applied = storage.handle.applied().load_full();
    assert_eq!(applied.policies.revision(), 5);
    let changed = applied.policies.since(3).expect("known changes");
    assert_eq!(
        changed,
        BTreeSet::from([&RecordId::new(RecordKind::Policy, "app")])
    );

    let rejected = Op::DeletePolicy {
        name: "none".to_owned(),
    };
    commit(&mut storage, vec![entry_at(5, rejected)]).await;
    assert!(
        !changes.has_changed().expect("an open channel"),
        "a rejection is no change"
    );
    commit(
        &mut storage,
        vec![entry_at(6, Op::DeletePolicy { name: name() })],
    )
    .await;
    assert_eq!(*changes.borrow_and_update(), 7);
}

#[tokio::test]
async fn a_restore_hides_policies_until_it_finishes() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    commit(&mut storage, entries(1, 0..2)).await;
    let mut changes = storage.handle.watch_policies();
    changes.mark_unchanged();

    let (cluster_id, roots) = {
        let applied = storage.handle.applied().load();
        let id = applied.state.cluster_id().expect("founded");
        (id, applied.state.roots().to_vec())
    };
    let begin = Op::BeginRestore {
        restore_id: 7,
        cluster_id,
        roots,
    };
    commit(&mut storage, vec![entry_at(2, begin)]).await;
    assert_eq!(*changes.borrow_and_update(), 3);
    assert!(
        is_unknown_since(&storage, 2),
        "a restore hides all policies"
    );

    let digest = storage.handle.applied().load().state.content_digest();
    let end = Op::EndRestore {
        restore_id: 7,
        digest,
    };
    commit(&mut storage, vec![entry_at(3, end)]).await;
    assert!(changes.has_changed().expect("an open channel"));
    assert_eq!(*changes.borrow_and_update(), 4);
    assert!(
        is_unknown_since(&storage, 3),
        "the end of a restore reveals all policies"
    );
}
