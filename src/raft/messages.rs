//! What nodes tell each other in calls, independent of the encoding.

use std::time::Duration;

use keswick_base::phase::Phase;
use keswick_crypto::at_rest::{ClusterId, Epoch, RootKeyId};
use keswick_state_machine::Outcome;
use keswick_state_machine::level::Level;
use keswick_storage::{LogId, Member, NodeId};

use crate::settings::MemberSettings;
use crate::view::OtherCopies;

/// A *process ID*: a random number that distinguishes a node's process from one that runs on a copy
/// of its data directory.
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
    /// Whether the node has the space for a revocation. A nearly full disk keeps a reserve for
    /// those. False if not reported.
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
    /// - `Some(epoch)`: the disk is clean, and `epoch` is that of the current root key.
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

/// The delay that a node reports if only an operator may raise the level.
pub(crate) const NEVER: Duration = Duration::from_secs(u64::MAX);

/// The feature level that a node's release supports.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct LevelSupport {
    /// Highest supported level.
    pub(crate) level: Level,
    /// How long the node has supported this level.
    pub(crate) age: Duration,
    /// The node's `cluster.raise_level_after`, or [`NEVER`] if only an operator may raise the
    /// level.
    pub(crate) delay: Duration,
}

/// One node's part in writing scheduled snapshot files.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SnapshotStatus {
    /// Value of `cluster.snapshots.interval`.
    pub interval_seconds: u64,
    /// Unix time of the latest file in the node's directory, if there is one.
    pub latest: Option<i64>,
    /// Unix time on the node's clock at which it has looked at its directory.
    pub checked_at: i64,
    /// Whether the node expects that it can write the next file.
    pub is_candidate: bool,
    /// Whether the node is writing a file, or is about to.
    pub is_writing: bool,
}

impl SnapshotStatus {
    /// Returns the age of the latest file in seconds, or `None` if there is no file.
    pub fn age(&self) -> Option<u64> {
        Some(u64::try_from(self.checked_at.saturating_sub(self.latest?)).unwrap_or(0))
    }
}

/// A voter's response to a [pre-vote](crate::election::pre_vote).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PreVoteReply {
    /// Whether the voter would vote for the candidate. It does if it has no active leader and the
    /// candidate's log is at least as recent as its own.
    pub(crate) is_granted: bool,
    /// Whether the voter has connected to the candidate. A leader must be reachable, because
    /// followers forward every change to it. A voter that still has a leader, or has a more recent
    /// log, reports false without trying.
    pub(crate) can_reach: bool,
}

/// Proposals that were committed and applied.
#[derive(Clone, Debug)]
pub(crate) struct CommittedBatch {
    /// One outcome per proposal.
    pub(crate) outcomes: Vec<Outcome>,
    /// ID of the log entry that contains the proposals.
    pub(crate) log_id: LogId,
}

/// Request to remove a member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RemovalRequest {
    pub(crate) name: String,
    /// If set, the member is removed only if it has this ID. Another node may have taken over the
    /// name.
    pub(crate) id: Option<NodeId>,
    /// Whether to remove the member even if no majority of the remaining voters is available, or if
    /// a member has a [`MemberObjection`](crate::MemberObjection).
    pub(crate) force: bool,
}

/// Request in which a restarted member asks for a root key that it previously held.
#[derive(Clone)]
pub struct RootKeyRequest {
    /// ID of the requested root key.
    pub root_key: RootKeyId,
    /// Public key with which to encrypt the response.
    pub public: Vec<u8>,
    /// Proof that the member previously held the root key. It is bound to `public`.
    pub possession_proof: Vec<u8>,
}

/// A challenge that a node can only pass if it uses the same external keystore as the sender.
#[derive(Clone, Default)]
pub struct SharedKeystoreChallenge {
    /// Name of a probe file that the sender has just written to the keystore. Empty if the keystore
    /// doesn't support probe files.
    pub probe_file: String,
    /// Random value that makes each probe unique.
    pub nonce: Vec<u8>,
    /// A sample of key names from the keystore, each with proof that the sender knows the key
    /// material.
    pub keys: Vec<(String, Vec<u8>)>,
    /// Whether the sender's keystore is known to have no keys.
    pub is_empty: bool,
}

/// A node's response to a keystore probe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeystoreProbeResult {
    /// The node uses the same keystore.
    Same,
    /// The node uses a different keystore.
    Other,
    /// The node can't tell, because there is nothing to compare.
    Unknown,
    /// The node doesn't respond, or has not opened its keystore yet.
    Away,
}
