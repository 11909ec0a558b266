//! Tests of batching proposals, and of proposals whose entry a Raft snapshot replaces.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use keswick_base::tasks::exit::ActorExitGuard;
use keswick_state_machine::{Command, Op, Outcome, Proposal};
use keswick_storage::test_voter::FakeVoter;
use keswick_storage::{
    DiskFile, DiskHooks, Member, NodeId, NoopDiskHooks, Storage, TypeConfig, Vote,
};
use openraft::async_runtime::WatchReceiver as _;

use super::{ForwardFn, Proposer, RaftStoreActor};
use crate::error::{ClusterError, ProposeError};
use crate::limits::PROPOSE_TIMEOUT;
use crate::local_node::Raft;
use crate::messages::CommittedBatch;
use crate::requests::actor::GATHER_AFTER;
use crate::stats::RaftStats;
use crate::transport::tests::harness::{config, open, within_test_timeout};

type Metrics = openraft::RaftMetrics<TypeConfig>;

fn proposals(number: u32) -> Vec<Proposal> {
    let name = format!("key-{number}");
    vec![Proposal {
        request_id: u128::from(number),
        op: Op::DeleteKey { name },
    }]
}

/// Queues proposal `number`, and returns the receiver of its result. The actor forwards it to
/// `forward_to`, or writes it to its own log if that is `None`.
fn queue(
    proposer: &Proposer,
    number: u32,
    forward_to: Option<(NodeId, Member)>,
) -> tokio::sync::oneshot::Receiver<Result<CommittedBatch, ProposeError>> {
    // The actor limits the size of the stored keys that one entry moves or deletes. The keys in
    // these proposals don't exist.
    let moved_bytes = 0;
    proposer
        .propose(proposals(number), moved_bytes, forward_to, PROPOSE_TIMEOUT)
        .expect("the proposal is queued")
}

/// Starts the actor for `raft`. Forwarded commands never get a response.
fn start(raft: Raft, exit_guard: ActorExitGuard) -> Proposer {
    let forward: ForwardFn = Arc::new(|_, _, _| Box::pin(std::future::pending()));
    RaftStoreActor::start_with(raft, forward, Arc::new(RaftStats::new()), exit_guard)
}

async fn until(raft: &Raft, condition: impl Fn(&Metrics) -> bool + Send) {
    let wait = raft.wait(None);
    within_test_timeout(wait.metrics(condition, "a condition"))
        .await
        .expect("consensus");
}

/// Starts a Raft node with `members`, and waits until it is the leader. `other` simulates the other
/// voter.
async fn start_leader(
    storage: Storage,
    members: BTreeMap<NodeId, Member>,
    other: FakeVoter,
) -> Raft {
    let id = storage.handle.node_id();
    let raft = Raft::new(id, config(), other, storage.log, storage.state)
        .await
        .expect("consensus");
    raft.initialize(members).await.expect("founded");
    let blank_entry = Some(1);
    until(&raft, |metrics| {
        metrics.last_applied.map(|entry| entry.index) == blank_entry
    })
    .await;
    raft
}

/// A leader is cut off with an uncommitted entry, and later receives a Raft snapshot that replaces
/// the entry. If the proposal waited forever, it would block all later proposals once that node is
/// leader again.
#[actix::test]
async fn a_proposal_replaced_by_a_snapshot_does_not_block_later_ones() {
    let folders = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let mut ours = open(folders[0].path(), Arc::new(NoopDiskHooks)).await;
    let mut theirs = open(folders[1].path(), Arc::new(NoopDiskHooks)).await;
    if ours.handle.node_id() > theirs.handle.node_id() {
        // Of two leaders in the same term, openraft ranks the one with the higher ID as later.
        std::mem::swap(&mut ours, &mut theirs);
    }
    let [id, other_id] = [&ours, &theirs].map(|storage| storage.handle.node_id());
    let members = BTreeMap::from([id, other_id].map(|id| (id, Member::default())));

    // Run two unconnected Rafts, each with a fake peer in place of the other. The peer of `raft`
    // stops accepting entries, so `raft` commits no proposal.
    let (our_peer_accepts, our_peer) = FakeVoter::new(/* accepts_entries */ true);
    let (_their_peer_accepts, their_peer) = FakeVoter::new(/* accepts_entries */ true);
    let raft = start_leader(ours, members.clone(), our_peer).await;
    let other = start_leader(theirs, members, their_peer).await;
    our_peer_accepts.send_replace(false);

    let exit_guard = ActorExitGuard::new("cluster store", |_| {});
    let proposer = start(raft.clone(), exit_guard);
    let lost = queue(&proposer, 0, /* forward_to */ None);
    // The proposal gets index 2, after the membership and the leader's blank entry.
    until(&raft, |metrics| metrics.last_log_index >= Some(2)).await;

    // The other leader commits more entries, and sends them as a snapshot.
    for number in 1..10 {
        let proposals = proposals(number);
        let written = other.client_write(Command { proposals }.into());
        within_test_timeout(written).await.expect("written");
    }
    other.trigger().snapshot().await.expect("consensus");
    until(&other, |metrics| metrics.snapshot.is_some()).await;
    let snapshot = other
        .get_snapshot()
        .await
        .expect("consensus")
        .expect("a snapshot");
    let next_term = raft.metrics().borrow_watched().current_term + 1;
    let vote = Vote::new_committed(next_term, other_id);
    within_test_timeout(raft.install_full_snapshot(vote, snapshot))
        .await
        .expect("installed");

    let reply = within_test_timeout(lost).await.expect("a reply");
    let is_expected = matches!(reply, Err(ProposeError::Cluster(ClusterError::NotLeader)));
    assert!(is_expected, "{reply:?}");

    // Once this node leads again, a new proposal is written.
    our_peer_accepts.send_replace(true);
    raft.trigger()
        .elect(/* pre_vote */ false)
        .await
        .expect("consensus");
    until(&raft, |metrics| metrics.current_leader == Some(id)).await;
    let written = queue(&proposer, 10, /* forward_to */ None);
    let written = within_test_timeout(written)
        .await
        .expect("a reply")
        .expect("written");
    assert_eq!(written.outcomes.len(), 1);
    for raft in [raft, other] {
        raft.shutdown().await.expect("Raft shuts down");
    }
}

/// A disk that is slow enough to make the actor wait for more proposals.
struct SlowDisk;

impl DiskHooks for SlowDisk {
    fn before_fsync(&self, _: DiskFile) -> io::Result<()> {
        // Nothing unparks the disk thread. A spurious wakeup only shortens the delay.
        std::thread::park_timeout(2 * GATHER_AFTER);
        Ok(())
    }
}

/// Each client proposes again as soon as it gets a response. If the first client's proposal were
/// always sent immediately, the clients would never all share an entry.
#[actix::test]
async fn clients_that_propose_again_immediately_share_an_entry() {
    const CLIENTS: u32 = 8;
    let folder = tempfile::tempdir().expect("a directory");
    let storage = open(folder.path(), Arc::new(SlowDisk)).await;
    let members = BTreeMap::from([(storage.handle.node_id(), Member::default())]);
    let (_peer_accepts, voter) = FakeVoter::new(/* accepts_entries */ true);
    let raft = start_leader(storage, members, voter).await;
    let exit_guard = ActorExitGuard::new("cluster store", |_| {});
    let proposer = start(raft.clone(), exit_guard);

    let by_entry = RefCell::new(BTreeMap::<u64, u32>::new());
    let all_share = || by_entry.borrow().values().any(|count| *count == CLIENTS);
    let clients = (0..CLIENTS).map(|client| {
        let (proposer, by_entry, all_share) = (&proposer, &by_entry, &all_share);
        async move {
            let mut number = client;
            while !all_share() {
                let written = queue(proposer, number, /* forward_to */ None)
                    .await
                    .expect("a reply")
                    .expect("written");
                *by_entry
                    .borrow_mut()
                    .entry(written.log_id.index)
                    .or_default() += 1;
                number += CLIENTS;
            }
        }
    });
    within_test_timeout(futures_util::future::join_all(clients)).await;
    proposer.stop().await;
    raft.shutdown().await.expect("Raft shuts down");
}

/// A follower forwards the proposals that arrive during a call together in the next call. It
/// doesn't wait for a node that is no longer the leader.
#[actix::test]
async fn queued_proposals_are_forwarded_in_one_call() {
    let folder = tempfile::tempdir().expect("a directory");
    let storage = open(folder.path(), Arc::new(NoopDiskHooks)).await;
    let own = storage.handle.node_id();
    let members = BTreeMap::from([(own, Member::default())]);
    let (_peer_accepts, voter) = FakeVoter::new(/* accepts_entries */ true);
    let raft = start_leader(storage, members, voter).await;

    let (call_sender, mut calls) = tokio::sync::mpsc::unbounded_channel();
    let forward: ForwardFn = Arc::new(move |(leader, _), command, _| {
        let (reply, reply_receiver) = tokio::sync::oneshot::channel();
        call_sender
            .send((leader, command, reply))
            .expect("the test waits");
        Box::pin(async move { reply_receiver.await.expect("a reply") })
    });

    let exit_guard = ActorExitGuard::new("cluster store", |_| {});
    let proposer = RaftStoreActor::start_with(
        raft.clone(),
        forward,
        Arc::new(RaftStats::new()),
        exit_guard,
    );
    let propose = |number, leader| {
        let leader = Some((leader, Member::default()));
        queue(&proposer, number, leader)
    };

    // The actor forwards a proposal as long as the local Raft names its target as the leader. The
    // local Raft names this node, which therefore stands in for a remote leader.
    //
    // The first proposal is forwarded at once, and alone.
    let first = propose(0, own);
    let (leader, command, reply) = within_test_timeout(calls.recv()).await.expect("a call");
    assert_eq!((leader, command.proposals.len()), (own, 1));

    // Three proposals arrive during that call. The caller abandons the last one.
    let later = [propose(1, own), propose(2, own)];
    drop(propose(3, own));
    let committed = |command: &Command| CommittedBatch {
        outcomes: command.proposals.iter().map(|_| Outcome::Done).collect(),
        log_id: keswick_storage::LOWEST_LOG_ID,
    };
    reply
        .send(Ok(committed(&command)))
        .expect("the actor waits for the reply");
    within_test_timeout(first)
        .await
        .expect("a reply")
        .expect("written");

    // The next call has the two proposals whose callers still wait.
    let (_, command, reply) = within_test_timeout(calls.recv()).await.expect("a call");
    assert_eq!(command.proposals.len(), 2);
    reply
        .send(Ok(committed(&command)))
        .expect("the actor waits for the reply");
    for later in later {
        let written = within_test_timeout(later)
            .await
            .expect("a reply")
            .expect("written");
        assert_eq!(written.outcomes, [Outcome::Done]);
    }

    // When the leader is unreachable, queued proposals fail immediately instead of waiting for
    // another call.
    let unreachable = [propose(4, own), propose(5, own)];
    let (_, _, reply) = within_test_timeout(calls.recv()).await.expect("a call");
    let error = ClusterError::LeaderUnreachable("away".to_owned().into());
    reply
        .send(Err(error.into()))
        .expect("the actor waits for the reply");
    for failed in unreachable {
        let failed = within_test_timeout(failed).await.expect("a reply");
        let is_expected = matches!(
            failed,
            Err(ProposeError::Cluster(ClusterError::LeaderUnreachable(_)))
        );
        assert!(is_expected, "{failed:?}");
    }

    // If the local Raft names another leader than the target, the actor gives up without waiting
    // for the target's response.
    let former_leader = own + 1;
    let lost = within_test_timeout(propose(6, former_leader))
        .await
        .expect("a reply");
    let is_expected = matches!(lost, Err(ProposeError::Cluster(ClusterError::NotLeader)));
    assert!(is_expected, "{lost:?}");

    proposer.stop().await;
    raft.shutdown().await.expect("Raft shuts down");
}
