//! Metrics of a cluster node: Raft and storage.
//!
//! A "proposal" is one change that a node submits to Raft, and a log entry holds a batch of them.
//! There are two kinds of snapshots: Raft snapshots, which replace the start of the log
//! ([`StorageStats`]), and scheduled snapshots, which are backups ([`SnapshotStats`]).

use std::time::Duration;

use super::histogram::HistogramView;
use super::prometheus_model::MetricFamilyBuilder;

/// Cluster statistics of a node at one point in time.
#[derive(Clone, Debug)]
pub struct ClusterStats {
    /// Raft role of the node, one of [`ROLES`].
    pub role: &'static str,
    /// Name of the leader, if one is known.
    pub leader: Option<String>,
    /// Latest Raft term that this node knows.
    pub term: u64,
    /// Index of the last entry in this node's log.
    pub last_log_index: u64,
    /// Index of the last entry that this node has applied.
    pub applied_index: u64,
    /// Number of voters.
    pub voters: u64,
    /// Number of learners.
    pub learners: u64,
    /// Time since this node last heard from a quorum, or `None` if it never has.
    pub contact_age: Option<Duration>,
    /// Replication lag in log entries for each other member, by name. Empty on non-leaders.
    pub lags: Vec<(String, u64)>,
    /// Number of terms that began since this node started.
    pub elections: u64,
    /// Number of leader changes since this node started.
    pub leader_changes: u64,
    /// Number of proposals waiting to be written.
    pub proposals_waiting: u64,
    /// Proposal latency histograms, labeled by outcome (decided or failed).
    pub proposals: [(&'static str, HistogramView); 2],
    /// Histogram of proposals per log entry, for entries that this node wrote as leader.
    pub batches: HistogramView,
    /// Whether this node could load its root keys if it restarted now.
    pub has_root_keys: bool,
    /// Number of keys that the cluster stores.
    pub keys: u64,
    /// Statistics of the scheduled snapshots, or `None` if this node has no schedule.
    pub backups: Option<SnapshotStats>,
    /// Seconds since a backup job last held a confirmed copy, or `None` if none ever has.
    pub backup_age: Option<u64>,
    /// Whether an expected backup job has fallen silent.
    pub is_backup_overdue: bool,
    /// Whether the cluster stores the keys itself, and uses no external keystore.
    pub stores_keys: bool,
    /// Memory that each member needs for a start or a snapshot.
    pub needed_memory_bytes: u64,
    /// Smallest memory limit that a member has reported, if any.
    pub memory_limit_bytes: Option<u64>,
    /// Time until this node stops serving keys. `None` if it has a quorum, or needs none to serve
    /// keys.
    pub reads_left: Option<Duration>,
    /// For each other site, the seconds for which it has lacked a log entry of this node.
    pub site_lags: Vec<(String, u64)>,
    /// Storage statistics.
    pub storage: StorageStats,
    /// Name and expiry (Unix time) of each certificate used between nodes.
    pub certificates: Vec<(&'static str, i64)>,
}

/// Statistics of the scheduled snapshot files.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotStats {
    /// Seconds since any responding member wrote a file, or since the schedule began if there is no
    /// file.
    pub age: u64,
    /// Configured seconds between two files.
    pub interval: u64,
    /// Whether this node's last attempt failed.
    pub is_failing: bool,
}

impl SnapshotStats {
    fn add_to(self, families: &mut MetricFamilyBuilder) {
        families.gauge(
            "kes_cluster_snapshot_age_seconds",
            "Seconds since the latest scheduled snapshot of any member that responds.",
            self.age as f64,
        );
        families.gauge(
            "kes_cluster_snapshot_interval_seconds",
            "Configured time between two scheduled snapshots.",
            self.interval as f64,
        );
        families.gauge(
            "kes_cluster_snapshot_failing",
            "1 if the last attempt of this node to write a scheduled snapshot failed, otherwise 0.",
            f64::from(u8::from(self.is_failing)),
        );
    }
}

/// Storage statistics of a node at one point in time.
#[derive(Clone, Debug)]
pub struct StorageStats {
    /// Durations of the fsyncs of the database.
    pub fsyncs: HistogramView,
    /// Time taken to write each Raft snapshot.
    pub snapshots: HistogramView,
    /// Unix time at which the newest Raft snapshot was written, or `None` if there is none.
    pub snapshot_written: Option<i64>,
    /// Total size of the Raft snapshots.
    pub snapshot_bytes: u64,
    /// Total size of the database files.
    pub database_bytes: u64,
    /// Free space on the file system of the data directory.
    pub free_bytes: u64,
    /// Whether that file system can take only a few more files.
    pub lacks_inodes: bool,
    /// Free space below which optional writes are rejected.
    pub needed_bytes: u64,
    /// Free space below which the disk is reported as filling up.
    pub low_bytes: u64,
    /// Number of slow fsyncs among the last 64.
    pub slow_fsyncs: u32,
    /// Age of the oldest unfinished write of the log.
    pub pending_write_age: Duration,
    /// Whether the disk is so full that optional writes are rejected.
    pub is_nearly_full: bool,
}

/// The roles that a node can have.
pub const ROLES: [&str; 5] = ["leader", "follower", "candidate", "learner", "stopped"];

impl ClusterStats {
    pub(super) fn add_to(&self, families: &mut MetricFamilyBuilder) {
        self.add_role_metrics(families);
        self.add_resource_metrics(families);
        self.add_key_availability(families);
        self.add_log(families);
        self.add_proposals(families);
        self.storage.add_to(families);
        if let Some(backups) = self.backups {
            backups.add_to(families);
        }
        families.gauge(
            "kes_cluster_backup_age_seconds",
            "Seconds since a backup job last held a confirmed copy, -1 if none ever has.",
            self.backup_age.map_or(-1.0, |age| age as f64),
        );
        families.gauge(
            "kes_cluster_backup_overdue",
            "1 if an expected backup job has held no confirmed copy for ten minutes, otherwise 0.",
            f64::from(u8::from(self.is_backup_overdue)),
        );
    }

    fn add_role_metrics(&self, families: &mut MetricFamilyBuilder) {
        families.gauges(
            "kes_raft_role",
            "Role of this node: 1 for the current role, 0 for the others.",
            |family| {
                for role in ROLES {
                    family.add(&[("role", role)], f64::from(u8::from(role == self.role)));
                }
            },
        );
        families.gauge(
            "kes_raft_is_leader",
            "1 if this node is the leader, otherwise 0.",
            f64::from(u8::from(self.role == "leader")),
        );
        families.gauge(
            "kes_raft_has_leader",
            "1 if this node knows of a leader, otherwise 0.",
            f64::from(u8::from(self.leader.is_some())),
        );
        families.gauges(
            "kes_raft_leader_info",
            "The name of the leader that this node knows of, as a label.",
            |family| {
                if let Some(leader) = &self.leader {
                    family.add(&[("leader", leader)], 1.0);
                }
            },
        );

        families.gauge(
            "kes_raft_term",
            "The term of the last election that this node knows of.",
            self.term as f64,
        );
        families.counter(
            "kes_raft_elections_total",
            "Number of terms that began since the start of this node.",
            self.elections,
        );
        families.counter(
            "kes_raft_leader_changes_total",
            "Number of leader changes seen by this node since its start.",
            self.leader_changes,
        );

        families.gauges(
            "kes_raft_members",
            "Number of cluster members, by kind: voter or learner.",
            |family| {
                family.add(&[("kind", "voter")], self.voters as f64);
                family.add(&[("kind", "learner")], self.learners as f64);
            },
        );

        families.gauge(
            "kes_raft_contact_age_seconds",
            "Seconds since the last contact with a quorum, -1 if there was none.",
            self.contact_age.map_or(-1.0, |age| age.as_secs_f64()),
        );
    }

    fn add_resource_metrics(&self, families: &mut MetricFamilyBuilder) {
        families.gauge(
            "kes_cluster_keys",
            "Number of keys that the cluster stores.",
            self.keys as f64,
        );
        families.gauge(
            "kes_cluster_memory_needed_bytes",
            "Memory that each member needs for a start or a snapshot.",
            self.needed_memory_bytes as f64,
        );
        families.gauges(
            "kes_cluster_memory_limit_bytes",
            "Smallest memory limit that a member has reported.",
            |family| {
                if let Some(bytes) = self.memory_limit_bytes {
                    family.add(&[], bytes as f64);
                }
            },
        );
        families.gauge(
            "kes_cluster_root_keys_available",
            "1 if this node could read its root keys at a restart, otherwise 0.",
            f64::from(u8::from(self.has_root_keys)),
        );
    }

    fn add_key_availability(&self, families: &mut MetricFamilyBuilder) {
        families.gauges(
            "kes_cluster_site_lag_seconds",
            "Seconds for which another site has lacked a log entry of this node.",
            |family| {
                for (site, seconds) in &self.site_lags {
                    family.add(&[("site", site)], *seconds as f64);
                }
            },
        );
        families.gauge(
            "kes_cluster_stores_keys",
            "1 if the cluster stores the keys and uses no external keystore, otherwise 0.",
            f64::from(u8::from(self.stores_keys)),
        );
        families.gauges(
            "kes_cluster_reads_left_seconds",
            "Seconds until this node stops serving keys; only reported while it has no quorum.",
            |family| {
                if let Some(time_left) = self.reads_left {
                    family.add(&[], time_left.as_secs_f64());
                }
            },
        );
    }

    fn add_log(&self, families: &mut MetricFamilyBuilder) {
        families.gauge(
            "kes_raft_last_log_index",
            "The last entry of the log of this node.",
            self.last_log_index as f64,
        );
        families.gauge(
            "kes_raft_applied_index",
            "The last entry that this node has applied.",
            self.applied_index as f64,
        );
        families.gauges(
            "kes_raft_follower_lag_entries",
            "Replication lag of a follower in log entries; reported by the leader only.",
            |family| {
                for (name, lag) in &self.lags {
                    family.add(&[("follower", name)], *lag as f64);
                }
            },
        );
    }

    fn add_proposals(&self, families: &mut MetricFamilyBuilder) {
        families.histograms(
            "kes_raft_proposal_seconds",
            "Latency of proposals made by this node until applied locally, by outcome.",
            |family| {
                for (outcome, times) in &self.proposals {
                    family.add_histogram(&[("outcome", outcome)], times);
                }
            },
        );
        families.histogram(
            "kes_raft_batch_proposals",
            "Number of proposals in an entry that this node wrote as the leader.",
            &self.batches,
        );
        families.gauge(
            "kes_raft_proposals_waiting",
            "Number of proposals that wait for an entry to be written.",
            self.proposals_waiting as f64,
        );
    }
}

impl StorageStats {
    fn add_to(&self, families: &mut MetricFamilyBuilder) {
        families.histogram(
            "kes_storage_fsync_seconds",
            "Duration of fsyncs of the log.",
            &self.fsyncs,
        );
        families.gauge(
            "kes_storage_pending_write_seconds",
            "Age of the oldest unfinished write of the log, or 0 if no write is in progress.",
            self.pending_write_age.as_secs_f64(),
        );
        families.gauge(
            "kes_storage_database_bytes",
            "Size of the files of the database.",
            self.database_bytes as f64,
        );
        families.gauge(
            "kes_storage_free_bytes",
            "Free space on the file system of the data directory.",
            self.free_bytes as f64,
        );
        families.gauge(
            "kes_storage_low_bytes",
            "Free space below which the disk of the data directory is filling up.",
            self.low_bytes as f64,
        );
        families.gauge(
            "kes_storage_nearly_full",
            "1 if disk space is too low to accept writes, otherwise 0.",
            f64::from(u8::from(self.is_nearly_full)),
        );

        families.histogram(
            "kes_snapshot_write_seconds",
            "Time taken to write snapshots.",
            &self.snapshots,
        );
        families.gauge(
            "kes_snapshot_bytes",
            "Size of the snapshot files.",
            self.snapshot_bytes as f64,
        );
        families.gauges(
            "kes_snapshot_timestamp_seconds",
            "When the newest snapshot was written, in seconds since 1970.",
            |family| {
                if let Some(time) = self.snapshot_written {
                    family.add(&[], time as f64);
                }
            },
        );
    }
}
