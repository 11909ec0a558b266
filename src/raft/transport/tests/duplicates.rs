//! Tests Raft with calls that arrive twice and are replayed much later, while one disk is slow and
//! the leader changes.
//!
//! [`DuplicatingNetwork`] sends each call twice and records it, and [`replay_calls`] keeps sending
//! recorded calls again. In each round, concurrent writers create keys, and the leadership moves
//! on. In the end, all nodes must have all keys and the same state.

use std::collections::BTreeSet;
use std::future::Future;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_crypto::at_rest::ClusterId;
use keswick_state_machine::{
    Command, KeyKind, KeyRecord, Op, Outcome, Proposal, RootKeyInfo, SealedVersion,
};
use keswick_storage::{
    DiskFile, DiskHooks, Member, NodeId, NoopDiskHooks, RaftSnapshotFile, Snapshot, TypeConfig,
    Vote,
};
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use tokio::task::JoinSet;

use super::harness::{Node, config, rpc_timeout_ms, within_test_timeout};
use crate::transport::network::{Network, NodeClient};

type Failure = RPCError<TypeConfig>;

const RECORDED_CALLS_MAX: usize = 256;
/// Number of concurrent writers in each round.
const WRITERS: u32 = 8;
/// Number of keys that one writer creates.
const WRITES_EACH: u32 = 4;
/// Number of rounds, each of which ends with a new leader.
const LEADERS: u32 = 3;
const WRITES: u32 = LEADERS * WRITERS * WRITES_EACH;

/// A recorded call.
#[derive(Clone)]
enum RecordedCall {
    Append(AppendEntriesRequest<TypeConfig>),
    Vote(VoteRequest<TypeConfig>),
}

/// Recorded calls of all nodes, for replaying. The oldest are kept, because they can do the most
/// harm.
#[derive(Clone, Default)]
pub(super) struct CallRecorder(Arc<Mutex<Vec<(NodeId, Member, RecordedCall)>>>);

impl CallRecorder {
    fn record(&self, target: NodeId, member: &Member, call: RecordedCall) {
        let mut calls = self.0.lock().expect("the lock");
        let recorded = (target, member.clone(), call);
        if calls.len() < RECORDED_CALLS_MAX {
            calls.push(recorded);
        } else {
            // The list is full. Reuse one slot for the latest call, and keep all others.
            calls[RECORDED_CALLS_MAX / 2] = recorded;
        }
    }

    /// Returns the indexes of all entries in the recorded calls.
    pub(super) fn sent_indexes(&self) -> BTreeSet<u64> {
        let calls = self.0.lock().expect("the lock");
        let entries = calls.iter().flat_map(|(_, _, call)| match call {
            RecordedCall::Append(request) => &request.entries[..],
            RecordedCall::Vote(_) => &[],
        });
        entries.map(|entry| entry.log_id.index).collect()
    }

    /// Returns the number of append calls in progress, each of which holds a weak reference.
    pub(super) fn pending_appends(&self) -> usize {
        Arc::weak_count(&self.0)
    }

    fn pick(&self, number: usize) -> Option<(NodeId, Member, RecordedCall)> {
        let calls = self.0.lock().expect("the lock");
        // Multiply by a prime, so that consecutive numbers pick scattered calls.
        calls.get(number * 7919 % calls.len().max(1)).cloned()
    }
}

/// Network that sends every call twice, and records it.
pub(super) struct DuplicatingNetwork {
    pub(super) network: Network,
    pub(super) recorder: CallRecorder,
}

pub(super) struct DuplicatingClient {
    client: NodeClient,
    target: NodeId,
    member: Member,
    recorder: CallRecorder,
}

impl RaftNetworkFactory<TypeConfig> for DuplicatingNetwork {
    type Network = DuplicatingClient;

    async fn new_client(&mut self, target: NodeId, member: &Member) -> DuplicatingClient {
        DuplicatingClient {
            client: self.network.new_client(target, member).await,
            target,
            member: member.clone(),
            recorder: self.recorder.clone(),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for DuplicatingClient {
    type SnapshotData = RaftSnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, Failure> {
        let _pending = Arc::downgrade(&self.recorder.0);
        // Don't record heartbeats, which would crowd out all other calls.
        if !request.entries.is_empty() {
            let call = RecordedCall::Append(request.clone());
            self.recorder.record(self.target, &self.member, call);
        }
        // Return the response to the second call.
        let _first = self
            .client
            .append_entries(request.clone(), option.clone())
            .await?;
        self.client.append_entries(request, option).await
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Failure> {
        let call = RecordedCall::Vote(request.clone());
        self.recorder.record(self.target, &self.member, call);
        self.client.vote(request.clone(), option.clone()).await?;
        self.client.vote(request, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.client
            .full_snapshot(vote, snapshot, cancel, option)
            .await
    }

    fn backoff(&self) -> Option<Backoff> {
        self.client.backoff()
    }
}

/// Replays recorded calls forever, and ignores the responses.
async fn replay_calls(recorder: CallRecorder, mut network: Network) {
    let mut ticks = tokio::time::interval(Duration::from_millis(3));
    let mut number = 0;
    loop {
        ticks.tick().await;
        number += 1;
        let Some((target, member, call)) = recorder.pick(number) else {
            continue;
        };
        let mut client = network.new_client(target, &member).await;
        match call {
            RecordedCall::Append(request) => {
                drop(client.append_entries(request, rpc_timeout_ms(500)).await);
            }
            RecordedCall::Vote(request) => drop(client.vote(request, rpc_timeout_ms(500)).await),
        }
    }
}

/// A disk on which every fsync is slow.
struct SlowDisk;

impl DiskHooks for SlowDisk {
    fn before_fsync(&self, _: DiskFile) -> io::Result<()> {
        // Sleeping is fine here, because this runs on the disk thread.
        std::thread::sleep(Duration::from_millis(40));
        Ok(())
    }
}

/// Starts a bootstrapped cluster of three voters, of which the third has a slow disk.
async fn cluster(recorder: &CallRecorder) -> Vec<Arc<Node>> {
    let mut nodes = Vec::new();
    for name in ["one", "two", "three"] {
        let hooks: Arc<dyn DiskHooks> = match name {
            "three" => Arc::new(SlowDisk),
            _ => Arc::new(NoopDiskHooks),
        };
        let recorder = recorder.clone();
        let node = Node::start_with(name, hooks, config(), |network| DuplicatingNetwork {
            network,
            recorder,
        })
        .await;
        nodes.push(Arc::new(node));
    }
    nodes[0].bootstrap_cluster().await;
    for other in &nodes[1..] {
        let learner =
            nodes[0]
                .raft
                .add_learner(other.id, other.member.clone(), /* blocking */ true);
        within_test_timeout(learner).await.expect("a learner");
    }
    let voters: BTreeSet<NodeId> = nodes.iter().map(|node| node.id).collect();
    within_test_timeout(nodes[0].raft.change_membership(voters, /* retain */ false))
        .await
        .expect("voters");
    let bootstrap = Op::Bootstrap {
        cluster_id: ClusterId([7; 16]),
        keys_elsewhere: false,
        root: RootKeyInfo {
            epoch: 1,
            key_id: [3; 8],
            check: [4; 32],
        },
    };
    assert_eq!(
        propose(&nodes[0], 1, bootstrap).await,
        Some(Outcome::Bootstrapped)
    );
    for node in &nodes {
        node.start_election_timer();
    }
    nodes
}

/// Proposes `op` on `node`. Returns its outcome, or `None` if `node` is not the leader or steps
/// down.
async fn propose(node: &Node, request_id: u128, op: Op) -> Option<Outcome> {
    Some(propose_at(node, request_id, op).await?.1)
}

/// Proposes `op` on `node`. Returns the log index and the outcome, or `None` if `node` is not the
/// leader or steps down.
async fn propose_at(node: &Node, request_id: u128, op: Op) -> Option<(u64, Outcome)> {
    let proposals = vec![Proposal { request_id, op }];
    let mut written = node
        .raft
        .client_write(Command { proposals }.into())
        .await
        .ok()?;
    Some((written.log_id.index, written.data.0.pop()?))
}

/// Returns the request ID and the operation that create the key with this `number`.
fn create(number: u32) -> (u128, Op) {
    // A dummy ciphertext: format version 1, root key epoch 1 in four bytes, and filler.
    let mut sealed = vec![1, 0, 0, 0, 1];
    sealed.resize(60, 9);
    let record = KeyRecord {
        request_id: 0,
        versions: vec![SealedVersion {
            version: 1,
            sealed: sealed.into(),
        }],
        created_at: Timestamp {
            seconds: 1_700_000_000,
            nanos: 0,
        },
        kind: KeyKind::Encryption,
    };
    let name = format!("key-{number}");
    (1000 + u128::from(number), Op::CreateKey { name, record })
}

/// Creates keys on whichever node is the leader, retrying each until it is acknowledged.
async fn write(nodes: Vec<Arc<Node>>, numbers: Range<u32>) {
    let mut ticks = tokio::time::interval(Duration::from_millis(5));
    for number in numbers {
        let (request_id, op) = create(number);
        let mut node = 0;
        let outcome = loop {
            let result = propose(&nodes[node % nodes.len()], request_id, op.clone()).await;
            if let Some(outcome) = result {
                break outcome;
            }
            node += 1;
            ticks.tick().await;
        };
        // The outcome is the same if an earlier attempt has created the key.
        assert_eq!(outcome, Outcome::Created);
    }
}

/// Waits until `node` knows a leader, and no other node has a longer log.
async fn until_caught_up(nodes: &[Arc<Node>], node: &Node) {
    let mut ticks = tokio::time::interval(Duration::from_millis(5));
    let last_log = |node: &Node| node.raft.metrics().borrow_watched().last_log_index;
    let has_leader = || {
        node.raft
            .metrics()
            .borrow_watched()
            .current_leader
            .is_some()
    };
    while !has_leader() || nodes.iter().any(|other| last_log(other) > last_log(node)) {
        ticks.tick().await;
    }
}

/// Makes `new_leader` the leader. No writes may be in progress.
async fn transfer_leadership(nodes: &[Arc<Node>], new_leader: &Node) {
    let transfer = async {
        loop {
            until_caught_up(nodes, new_leader).await;
            // The triggered election may fail, because voters at first refuse to replace a live
            // leader. The election timers of all nodes would then race, so ban the others.
            for node in nodes {
                let is_banned = node.id != new_leader.id;
                node.elections.set_campaign_ban(is_banned);
            }
            new_leader
                .raft
                .trigger()
                .elect(/* pre_vote */ false)
                .await
                .expect("Raft is running");
            let result = new_leader
                .raft
                .wait(Some(Duration::from_secs(5)))
                .current_leader(new_leader.id, "the node becomes the leader")
                .await;
            for node in nodes {
                node.elections.set_campaign_ban(false);
            }
            if result.is_ok() {
                return;
            }
        }
    };
    within_test_timeout(transfer).await;
}

/// Writes while an election disturbs the leader, and then makes another node the leader.
async fn write_and_transfer_leadership(nodes: &[Arc<Node>], round: u32) {
    let new_leader = &nodes[(round as usize + 1) % nodes.len()];
    within_test_timeout(until_caught_up(nodes, new_leader)).await;
    let mut writers = JoinSet::new();
    for writer in round * WRITERS..(round + 1) * WRITERS {
        let numbers = writer * WRITES_EACH..(writer + 1) * WRITES_EACH;
        writers.spawn(write(nodes.to_vec(), numbers));
    }
    // This election only has to disturb the leader. It usually fails, because the node lacks the
    // newest entries. Don't retry it: repeated campaigns would keep the others from winning.
    new_leader
        .raft
        .trigger()
        .elect(/* pre_vote */ false)
        .await
        .expect("Raft is running");
    within_test_timeout(writers.join_all()).await;
    transfer_leadership(nodes, new_leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_that_arrive_twice_and_late_change_nothing() {
    let recorder = CallRecorder::default();
    let nodes = cluster(&recorder).await;
    let mut replays = JoinSet::new();
    for node in &nodes {
        replays.spawn(replay_calls(
            recorder.clone(),
            Network::new(
                node.dialer.clone(),
                &node.storage,
                Arc::clone(&node.contact),
                Arc::default(),
            ),
        ));
    }

    for round in 0..LEADERS {
        write_and_transfer_leadership(&nodes, round).await;
    }

    // Create one more key. A node that has applied its log index has applied all writes.
    let last = async {
        let (request_id, op) = create(WRITES);
        loop {
            for node in &nodes {
                if let Some((index, _)) = propose_at(node, request_id, op.clone()).await {
                    return index;
                }
            }
        }
    };
    let last = within_test_timeout(last).await;
    drop(replays);

    let mut digests = Vec::new();
    for node in &nodes {
        within_test_timeout(node.storage.wait_applied(last))
            .await
            .expect("applied");
        let applied = node.storage.applied().load();
        for number in 0..=WRITES {
            let (request_id, _) = create(number);
            let key = applied.state.key(&format!("key-{number}"));
            assert_eq!(key.expect("a key").request_id, request_id);
        }
        digests.push(applied.state.digest());
    }
    assert!(digests.iter().all(|digest| *digest == digests[0]));
}
