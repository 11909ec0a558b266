//! Trait for calling other nodes. The transport implements it over the network, and tests implement
//! it with direct calls.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use keswick_base::phase::Phase;
use keswick_crypto::at_rest::{ClusterId, Epoch, RootKeyId};
use keswick_state_machine::Command;
use keswick_state_machine::level::Level;
use keswick_storage::{LogId, Member, NodeId};
use keswick_wire::diagnosis::{NodeReport, ReportScope};

use crate::election::pre_vote::PreVoteReply;
use crate::error::{ClusterError, ProposeError};
use crate::levels::LevelSupport;
use crate::members::settings::MemberSettings;
use crate::members::snapshot_status::SnapshotStatus;
use crate::requests::messages::CommittedBatch;
use crate::view::OtherCopies;

/// Future returned by a call to another node.
pub(crate) type PeerFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Random number that distinguishes a node's process from one that runs on a copy of its data
/// directory.
pub(crate) type ProcessId = u64;

/// A node's ID together with its name and addresses.
#[derive(Clone, Copy)]
pub(crate) struct NodeRef<'a> {
    pub id: NodeId,
    pub member: &'a Member,
}

impl<'a> NodeRef<'a> {
    pub(crate) fn new(id: NodeId, member: &'a Member) -> Self {
        Self { id, member }
    }
}

/// Status that a node reports about itself.
#[derive(Clone, Debug)]
pub(crate) struct NodeDescription {
    /// ID of the node, proven by its certificate.
    pub id: NodeId,
    /// Name and addresses of the node.
    pub member: Member,
    /// Whether the node has never been part of a cluster.
    pub is_fresh: bool,
    /// Whether the node has no log entries. False if not reported.
    pub has_empty_log: bool,
    /// ID of the cluster whose log entries the node has applied, if those entries don't list the
    /// node as a member. An attempt to join that was never committed leaves a node in this state.
    pub unlisted_cluster_id: Option<ClusterId>,
    /// Root keys that the node has loaded, in the order of its configuration.
    pub root_keys: Vec<RootKeyId>,
    /// Root keys that the cluster has used, as far as the node knows. Empty if the node doesn't
    /// report them.
    pub used_root_keys: Vec<RootKeyId>,
    /// Whether the node's disk is too full to accept changes.
    pub is_disk_full: bool,
    /// Whether the node has the space for a revocation, which is a change that only takes access
    /// away. A nearly full disk keeps a reserve for those. False if not reported.
    pub takes_revocations: bool,
    /// Whether the node can take part in a key migration.
    pub can_migrate: bool,
    /// Index of the last log entry that the node has applied, if reported.
    pub applied: Option<u64>,
    /// Version of the node's release. Empty if not reported.
    pub version: String,
    /// Readiness of the node, as the name of a [`Phase`]. Empty if not reported. A newer release
    /// may report unknown names.
    pub phase: String,
    /// Highest feature level that the node supports. The feature level of a cluster decides which
    /// operations may be written to its log.
    pub support: LevelSupport,
    /// Shows whether the node's disk is *clean*: it holds no purged keys, and nothing encrypted
    /// with an old root key.
    ///
    /// - `Some(epoch)`: the disk is clean, and `epoch` is the sequence number of the current root
    ///   key, starting at 1.
    /// - `Some(0)`: the disk is not clean.
    /// - `None`: not reported.
    pub clean_epoch: Option<Epoch>,
    /// Whether the node is rewriting its database to erase obsolete records, or is about to.
    pub renews_database: bool,
    /// Names of peers that the node has found to belong to a second cluster with the same ID.
    pub duplicates: Vec<String>,
    /// Whether the node's configuration names a cluster, so that no new cluster may be bootstrapped
    /// with it.
    pub expects_cluster: bool,
    /// Whether the node rejects the leader, because it has committed log entries that the leader
    /// lacks.
    pub rejects_leader: bool,
    /// Paths at which the node has copies of keys outside its database, such as former data
    /// directories. Purging a key doesn't delete these copies.
    pub other_copies: OtherCopies,
    /// Bytes of memory that the node may use, if reported.
    pub memory_limit: Option<u64>,
    /// Whether the node serves no keys because it knows that it was removed or excluded.
    pub has_left: bool,
    /// Whether the node has had contact with a quorum within its election timeout.
    pub has_quorum: bool,
    /// ID of the node's process, if reported.
    pub process_id: Option<ProcessId>,
    /// The node's settings that concern the whole cluster, if reported.
    pub settings: Option<MemberSettings>,
    /// The node's part in writing scheduled snapshot files, if it has one.
    pub backups: Option<SnapshotStatus>,
    /// Name of the node's site. Empty if it has none.
    pub site: String,
    /// ID of the node's last log entry, if reported.
    pub last_log_id: Option<LogId>,
}

impl NodeDescription {
    /// Returns whether the node's data directory allows it to join `cluster`. An earlier attempt to
    /// join that was never committed leaves a vote there, and possibly log entries of `cluster`.
    pub(crate) fn can_join(&self, cluster: Option<ClusterId>) -> bool {
        self.is_fresh
            || self.has_empty_log
            || (cluster.is_some() && self.unlisted_cluster_id == cluster)
    }

    /// Returns whether the node is ready to lead a cluster with the feature level `level`.
    pub(crate) fn can_lead(&self, level: Level) -> bool {
        // A node reports no phase until its API has started. Assume that it is ready.
        let is_ready = self.phase.is_empty() || self.phase == Phase::Ready.as_str();
        is_ready && self.support.level >= level && !self.is_disk_full
    }
}

/// Calls to other nodes. Each call ends within its `timeout`.
///
/// If the called node can't be reached, the error is [`ClusterError::LeaderUnreachable`], even if
/// that node is not the leader.
pub(crate) trait PeerClient: Send + Sync + 'static {
    /// Queries the status of whichever node listens at `address`. The `timeout` doesn't include
    /// this process's first DNS lookup of the host, so that a slow lookup doesn't make a running
    /// node seem stopped.
    fn describe<'a>(
        &'a self,
        address: &'a str,
        timeout: Duration,
    ) -> PeerFuture<'a, Result<NodeDescription, ClusterError>>;

    /// Queries the status of the member `node`, reusing the existing connection to it.
    fn describe_member<'a>(
        &'a self,
        node: NodeId,
        member: &'a Member,
        timeout: Duration,
    ) -> PeerFuture<'a, Result<NodeDescription, ClusterError>>;

    /// Requests the facts about the member `node` for a diagnosis. Returns `None` if the member
    /// doesn't respond, or is starting or stopping.
    fn report<'a>(
        &'a self,
        node: NodeId,
        member: &'a Member,
        scope: ReportScope,
        timeout: Duration,
    ) -> PeerFuture<'a, Option<NodeReport>>;

    /// Forwards `command` to `leader`, which writes it to the log.
    fn propose<'a>(
        &'a self,
        leader: NodeId,
        member: &'a Member,
        command: &'a Command,
        timeout: Duration,
    ) -> PeerFuture<'a, Result<CommittedBatch, ProposeError>>;

    /// Asks the leader for the read index: the log ID that a node must have applied before it can
    /// serve a linearizable read.
    fn read_index<'a>(
        &'a self,
        leader: NodeId,
        member: &'a Member,
        timeout: Duration,
    ) -> PeerFuture<'a, Result<Option<LogId>, ClusterError>>;

    /// Asks `node` whether it would vote for this node, whose log ends with `last_log_id`.
    fn pre_vote<'a>(
        &'a self,
        node: NodeId,
        member: &'a Member,
        last_log_id: Option<LogId>,
        timeout: Duration,
    ) -> PeerFuture<'a, Result<PreVoteReply, ClusterError>>;

    /// Waits until the process of `node` seems to have exited: a connection to it has closed, and
    /// its machine refuses a new one. Timeouts and other errors don't count, because the network or
    /// a busy machine may cause them.
    fn until_exited<'a>(&'a self, node: NodeId, member: &'a Member) -> PeerFuture<'a, ()>;

    /// Asks the follower `node` to stop following its leader, so that it can vote for the next
    /// candidate.
    fn forget_leader<'a>(
        &'a self,
        node: NodeId,
        member: &'a Member,
        timeout: Duration,
    ) -> PeerFuture<'a, Result<(), ClusterError>>;

    /// Notifies `node` that it was removed from the cluster, and waits until it has handled the
    /// notification.
    fn notify_removal<'a>(
        &'a self,
        node: NodeId,
        member: &'a Member,
        timeout: Duration,
    ) -> PeerFuture<'a, Result<(), ClusterError>>;

    /// Asks `node` to campaign immediately.
    fn trigger_election<'a>(
        &'a self,
        node: NodeId,
        member: &'a Member,
        timeout: Duration,
    ) -> PeerFuture<'a, Result<(), ClusterError>>;
}
