//! Tests a node that starts on the disk of a leader that was killed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keswick_base::testing::polling;
use keswick_storage::test_voter::FakeVoter;
use keswick_storage::{Entry, Member, NoopDiskHooks, Storage, Vote, new_log_id};
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _};
use openraft::{EntryPayload, Membership, ReadPolicy};

use super::harness::{config, open, within_test_timeout};
use crate::local_node::Raft;

/// The log entries are durable, but the commit index is not. Reads must wait for all entries,
/// because each may have been acknowledged.
///
/// A former leader that continued in its old term would serve reads at the commit index that it
/// remembers. In a new term, reads wait for that term's first entry, which follows all
/// others.
#[tokio::test(flavor = "multi_thread")]
async fn reads_on_a_restarted_leader_wait_for_its_whole_log() {
    let folder = tempfile::tempdir().expect("a directory");
    let Storage {
        mut log,
        state,
        handle,
    } = open(folder.path(), Arc::new(NoopDiskHooks)).await;

    // Write the disk of a killed leader of term 1: its vote and ten entries, but no commit index.
    let id = handle.node_id();
    let other_id = id ^ 1; // Any ID that differs from `id`.
    let voters = BTreeSet::from([id, other_id]);
    let members: BTreeMap<_, _> = voters.iter().map(|id| (*id, Member::default())).collect();
    let entry = |index, payload| Entry {
        log_id: new_log_id(1, id, index),
        payload,
    };
    let membership = Membership::new(vec![voters], members).expect("a membership");
    let mut entries = vec![entry(0, EntryPayload::Membership(membership))];
    entries.extend((1..10).map(|index| entry(index, EntryPayload::Blank)));
    let last = entries.last().map(|entry| entry.log_id);
    let vote = Vote::new_committed(1, id);
    log.save_vote(&vote).await.expect("a vote");
    log.blocking_append(entries).await.expect("written");

    // Start Raft with a network that simulates the other voter. That voter grants its vote, but
    // accepts no entries, so nothing is committed.
    let (_accepts_entries, network) = FakeVoter::new(/* accepts_entries */ false);
    let raft = Raft::new(id, config(), network, log, state)
        .await
        .expect("consensus");
    raft.trigger()
        .elect(/* pre_vote */ false)
        .await
        .expect("consensus");
    let read = within_test_timeout(async {
        loop {
            if let Ok((read, _applied)) = raft.get_read_log_id(ReadPolicy::ReadIndex).await {
                break read;
            }
            polling::pause().await;
        }
    })
    .await;
    assert!(Some(*read.log_id()) >= last, "{read:?}");
    raft.shutdown().await.expect("Raft shuts down");
}
