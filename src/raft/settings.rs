//! A node's Raft settings, and the timeouts derived from them.
//!
//! The election timeouts are multiples of the setting [`Settings::election_timeout`]:
//!
//! - 0.5 times: the leader lease.
//! - 1.5 times: the leader's silence after which a node campaigns, plus up to one lease of jitter.
//! - 2 times: the latest start of that campaign, including the jitter.
//! - 5 times: the longest duration of an election.

pub(crate) mod wildcard_addresses;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::limits::{SNAPSHOT_LOG_ENTRIES, SNAPSHOT_LOG_KEPT};
use keswick_crypto::at_rest::ClusterId;
use keswick_storage::Member;
use openraft::SnapshotPolicy;

use crate::limits::{APPEND_ENTRIES_MAX, SNAPSHOT_SEND_TIMEOUT};

/// Settings of a node and its cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    /// Name of this node.
    pub name: String,
    /// Address at which other nodes reach this node, as `host:port`.
    pub cluster_address: String,
    /// URL at which clients reach this node. May be empty.
    pub api_address: String,
    /// ID of the cluster that this node belongs to, if it is configured. No new cluster is then
    /// bootstrapped with this node.
    pub cluster_id: Option<ClusterId>,
    /// A former data directory next to the current one, or a folder with scheduled snapshots. It
    /// shows that there has been a cluster, and so prevents the bootstrap of a new one, like
    /// `cluster_id`.
    pub former_directory: Option<PathBuf>,
    /// Names and addresses of the cluster's initial members.
    pub founders: Vec<(String, String)>,
    /// Address overrides. Each pair maps a node's address to the address to dial instead.
    pub routes: Vec<(String, String)>,
    /// Interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// Base value of the election timing. A node campaigns after 1.5 to about 2 times this long
    /// without a message from the leader, or sooner if it finds that the leader is down.
    pub election_timeout: Duration,
    /// How long a node keeps serving keys after it has lost contact with a quorum.
    pub stale_reads_max: Duration,
    /// Whether the node still decrypts after `stale_reads_max`, and after a start without a quorum.
    pub decrypts_without_quorum: bool,
    /// Whether the cluster refuses to grow beyond this node's memory limit. Otherwise the node only
    /// warns.
    pub enforces_memory_limit: bool,
    /// Name of this node's [site](keswick_state_machine::Sites). Empty if it has none.
    pub site: String,
    /// Value of `cluster.keep_deleted` in hours, which this node reports to the other members.
    pub keep_deleted_hours: u32,
    /// Value of `cluster.rotate_keys` in hours, or 0 if it is not set. This node reports it to the
    /// other members.
    pub rotate_every_hours: u32,
    /// How long this node had already supported its highest feature level at startup. The feature
    /// level of a cluster decides which operations may be written to its log.
    pub level_age: Duration,
    /// How long all members must support a feature level before it is raised automatically. `None`
    /// disables automatic raising.
    pub raise_level_after: Option<Duration>,
}

/// Margin added to a leader's lease, to allow for clock drift and message latency.
pub(crate) const LEASE_MARGIN: Duration = Duration::from_millis(30);

/// Time by which openraft's own lease exceeds the leader lease. openraft refuses proposals unless a
/// quorum has responded to a call that was sent within its lease, which slow links and disks must
/// not cause. Neither reads nor votes depend on it.
const OPENRAFT_LEASE: Duration = Duration::from_secs(60);

/// Maximum number of committed batches of entries that wait to be applied. Beyond it, openraft
/// responds to no call. It is large, because a node that needs an update applies nothing but votes.
const UNAPPLIED_BATCHES_MAX: u64 = 1 << 20;

/// The settings in `cluster.timing` are invalid.
#[derive(Debug, thiserror::Error)]
#[error("invalid `cluster.timing`: {0}")]
pub struct TimingError(Box<openraft::ConfigError>);

impl Settings {
    /// Returns the name and the addresses of this node.
    pub fn member(&self) -> Member {
        Member {
            name: self.name.clone(),
            cluster_address: self.cluster_address.clone(),
            api_address: self.api_address.clone(),
        }
    }

    /// Returns whether there is evidence of an existing cluster, so that only an operator may found
    /// one with this node.
    pub fn expects_cluster(&self) -> bool {
        self.cluster_id.is_some() || self.former_directory.is_some()
    }

    /// Returns the address that `cluster.members` lists for `member`, if it differs from the stored
    /// address. Returns `None` if they are equal, or the member is not listed.
    pub(crate) fn other_address_of(&self, member: &Member) -> Option<&String> {
        let (_, address) = self
            .founders
            .iter()
            .find(|(name, _)| *name == member.name)?;
        (*address != member.cluster_address).then_some(address)
    }

    /// Returns the settings that concern the whole cluster.
    pub(crate) fn shared(&self) -> MemberSettings {
        MemberSettings {
            stale_reads: self.stale_reads_max,
            keep_deleted_hours: self.keep_deleted_hours,
            rotate_every_hours: self.rotate_every_hours,
        }
    }

    /// Returns the maximum time without a leader before an election starts.
    pub fn election_timeout_max(&self) -> Duration {
        self.election_timeout * 2
    }

    /// Returns an upper bound on how long an election takes, even with two rounds. A longer time
    /// without a majority means that the quorum is lost.
    pub(crate) fn election_duration_max(&self) -> Duration {
        self.election_timeout * 5
    }

    /// Returns the leader lease: how long a node refuses to vote for others after it last heard
    /// from the leader.
    pub(crate) fn leader_lease(&self) -> Duration {
        self.election_timeout / 2
    }

    /// Returns the timeouts that decide when this node campaigns.
    ///
    /// A node campaigns only after a silence that allows for several slow fsyncs, during which
    /// openraft sends no heartbeats.
    pub(crate) fn election_timing(&self) -> Timing {
        let silence_before_campaign = self.election_timeout * 3 / 2;
        Timing {
            // Add a margin, because the lease of a voter may start slightly later than this node's.
            lease: self.leader_lease() + LEASE_MARGIN,
            election_timeout: silence_before_campaign,
        }
    }

    /// Converts the settings for openraft.
    pub(crate) fn openraft_config(&self) -> Result<Arc<openraft::Config>, TimingError> {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let config = openraft::Config {
            cluster_name: "kes".to_owned(),
            heartbeat_interval: millis(self.heartbeat),
            // openraft's election timer is disabled, because this node decides itself when it
            // campaigns. The minimum only limits how long a request for a vote waits to connect.
            election_timeout_min: millis(self.leader_lease()),
            election_timeout_max: millis(self.leader_lease() + OPENRAFT_LEASE),
            enable_elect: false,
            // A former leader must pass the pre-vote too, because its disk may be an older copy.
            enable_leader_restore: Some(false),
            max_payload_entries: APPEND_ENTRIES_MAX,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_LOG_ENTRIES),
            max_in_snapshot_log_to_keep: SNAPSHOT_LOG_KEPT,
            state_machine_channel_size: Some(UNAPPLIED_BATCHES_MAX),
            replication_lag_threshold: SNAPSHOT_LOG_ENTRIES,
            install_snapshot_timeout: millis(SNAPSHOT_SEND_TIMEOUT),
            ..openraft::Config::default()
        };

        config
            .validate()
            .map(Arc::new)
            .map_err(|error| TimingError(Box::new(error)))
    }
}

/// The settings of one member that concern the whole cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MemberSettings {
    /// Value of `cluster.stale_reads`.
    pub stale_reads: Duration,
    /// Value of `cluster.keep_deleted`, in hours.
    pub keep_deleted_hours: u32,
    /// Value of `cluster.rotate_keys`, in hours, or 0 if it is not set.
    pub rotate_every_hours: u32,
}

/// Timeouts for elections.
#[derive(Clone, Copy)]
pub(crate) struct Timing {
    /// The *leader lease*: how long a node refuses to vote for other nodes after it last heard from
    /// a leader.
    pub(crate) lease: Duration,
    /// How long the leader must be silent before this node campaigns, if the leader's process may
    /// still be running.
    pub(crate) election_timeout: Duration,
}

impl Timing {
    /// Returns the pause before the election loop looks again at a situation that is changing.
    pub(crate) fn short_pause(self) -> Duration {
        self.lease / 4
    }

    /// Returns the longest pause between two failed pre-votes.
    pub(crate) fn pre_vote_pause_max(self) -> Duration {
        self.lease * 2
    }

    /// Returns the longest pause between two checks whether a silent leader is down.
    pub(crate) fn leader_probe_interval(self) -> Duration {
        self.lease * 3
    }
}
