//! Response body of `/v1/diagnose`: the facts from which `kes diagnose` derives its findings.
//!
//! Nodes of different releases exchange [`NodeReport`], so the default of each field must mean that
//! nothing is wrong.
//!
//! The server that receives the request queries the other members of its cluster, and returns all
//! reports as one [`Survey`].
//!
//! Members that rejoin after a takeover (`keswick_state_machine::Sites`) keep their [`FormerData`],
//! so that keys which only they had can be merged. Only a node with a site can have such data.

mod former_data;
mod resources;
mod secrets;
mod snapshots;

use std::collections::{BTreeMap, BTreeSet};

use keswick_base::absence::AbsenceCause;
use keswick_base::clock::Timestamp;
use keswick_base::limits::RECENT_PERIOD;
use serde::{Deserialize, Serialize};

pub use self::former_data::{FormerData, FormerSnapshot};
pub use self::resources::{CertificateFacts, FolderFacts, NO_INODES};
pub use self::secrets::{
    ConfiguredSecrets, LoadedSecrets, ROOT_KEY_AS_JOIN_SECRET, SecretFacts, WRAP_OR_REMOVE_SERVICE,
};
pub use self::snapshots::{BucketEncryption, ScheduledSnapshots, SnapshotFile, SnapshotState};
use crate::status::{CacheStatus, KeystoreStatus, reader};

/// How much of a [`NodeReport`] is filled in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReportScope {
    /// Only the time on the node's clock, and the duration of its pauses.
    Clock,
    /// Everything except the files of a support bundle.
    Facts,
    /// Everything.
    Bundle,
}

/// The report of one server, and the results of its queries to the other members of its cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Survey {
    /// Report of the responding server.
    pub server: NodeReport,
    /// The other members. Empty for a single server, and for a node whose startup is blocked.
    pub members: Vec<SurveyedMember>,
}

/// Result of querying one member.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SurveyedMember {
    /// Name of the member.
    pub name: String,
    /// Address for other nodes, as `HOST:PORT`.
    pub address: String,
    /// Whether the member counts towards the quorum.
    pub voter: bool,
    /// Report of the member, or `None` if it didn't respond.
    pub report: Option<NodeReport>,
    /// Why the member didn't respond.
    pub error: String,
    /// Cause of `error`: `stopped`, `lookup`, `clock`, `sealed`, `hung_disk`,
    /// `other_data_directory` or `other`. Omitted without an error.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cause: String,
    /// Why the member can't connect to the server that has queried it. Empty if it can, or if that
    /// is unknown.
    pub call_back_error: String,
    /// [`NodeReport::paused_seconds`] of the member's last response to a periodic probe.
    pub paused_seconds: u64,
}

impl SurveyedMember {
    /// Returns why the member doesn't respond.
    pub fn absence_cause(&self) -> AbsenceCause {
        AbsenceCause::named(&self.cause)
    }
}

/// Facts about one server.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct NodeReport {
    /// Value of `cluster.name`. Empty for a single server.
    pub name: String,
    /// Host name of the server's machine or container. Empty if unknown.
    pub host: String,
    /// Release of the server.
    pub version: String,
    /// Unix time on the server's clock. `None` if the report has only basic facts.
    pub time: Option<i64>,
    /// Seconds since the server started.
    pub uptime: u64,
    /// All reasons why the server is not ready. Maps the name of each phase to its details, which
    /// may be empty.
    pub not_ready: BTreeMap<String, String>,
    /// Number of entered key shares for each root key that still lacks some; omitted unless the
    /// node's startup is blocked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entered_key_shares: Option<Vec<usize>>,
    /// Unix time at which the server certificate expires, if known.
    pub certificate_expires: Option<i64>,
    /// Whether an early notice of expiry is due for the server certificate: its lifetime is at
    /// least two years, and at most 90 days are left. Omitted if not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_certificate_announced: bool,
    /// The other certificates that the server depends on. A client certificate is listed only if it
    /// expires soon, and a long list of them is truncated.
    pub certificates: Vec<CertificateFacts>,
    /// The folders that the server writes to, other than its data directory.
    pub folders: Vec<FolderFacts>,
    /// Memory of the process, in bytes.
    pub memory: Usage,
    /// Open files and sockets of the process.
    pub open_files: Usage,
    /// Seconds for which the process didn't run in the last 15 minutes.
    pub paused_seconds: u64,
    /// Status of the external keystore. `None` if the cluster stores the keys.
    pub keystore: Option<KeystoreStatus>,
    /// Whether the keystore may treat key names that differ only in case as one key; omitted if
    /// not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ignores_case: bool,
    /// Value of `aws_kms.clients_key`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub clients_key: String,
    /// Why that key is unusable although the AWS KMS API is on; omitted if it works, and in the
    /// reports of other members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clients_key_problem: Option<String>,
    /// Predefined keys that are missing, because a removed key has the name; omitted in the reports
    /// of other members.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub refused_keys: Vec<String>,
    /// Status of the key cache.
    pub cache: CacheStatus,
    /// State of the audit log, or `None` if there is none.
    pub audit: Option<AuditFacts>,
    /// Values of the settings that should be the same on all members.
    pub settings: BTreeMap<String, String>,
    /// Problems with the configuration files.
    pub config: ConfigFacts,
    /// Reasons why logins fail: unavailable issuers, and missing policies of roles.
    pub login_problems: Vec<String>,
    /// Descriptions of slow or failed DNS lookups, during which the server uses the last known
    /// addresses of the host; omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lookup_problems: Vec<String>,
    /// Identities in `tls.proxy`, each of which can act as any client.
    pub tls_proxies: Vec<String>,
    /// Failed checks of the central servers of an edge server; omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub endpoint_problems: Vec<String>,
    /// The clients that had problems in the last hour. A long list is truncated.
    pub clients: Vec<ClientProblemSummary>,
    /// Number of entries that were truncated from `clients`.
    pub more_clients: usize,
    /// Earlier runs of a cluster node.
    pub restarts: RestartHistory,
    /// Facts about a cluster node. `None` for a single server, and for a node whose startup is
    /// blocked.
    pub cluster: Option<MemberFacts>,
    /// The server's part of a support bundle, if requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<BundleFiles>,
}

impl NodeReport {
    /// Returns whether the report has only basic facts, and default values in its other fields.
    /// That happens if the member is still starting, or is slow.
    pub fn is_partial(&self) -> bool {
        self.time.is_none()
    }

    /// Returns whether no key share has been entered for any of the node's root keys. `split_keys`
    /// is the number of root keys that were split into shares.
    pub fn has_no_key_shares(&self, split_keys: usize) -> bool {
        // A key with enough shares is missing from `counts`, so a shorter list means that shares
        // were entered.
        let counts = self.entered_key_shares.as_deref().unwrap_or_default();
        counts.len() >= split_keys && counts.iter().all(|count| *count == 0)
    }
}

/// Problems with the configuration files of a running server.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ConfigFacts {
    /// Whether the last reload has failed.
    pub reload_failed: bool,
    /// Why the server would not start with its files, or `None` if no reason is known.
    pub restart_problem: Option<String>,
    /// Value of `cluster.id` in the configuration file, or `None` if it is not set.
    pub cluster_id: Option<String>,
    /// Whether a policy in the configuration file allows requests for keys or KV secrets.
    pub grants_key_access: bool,
    /// The secrets of a cluster node in its files, or `None` if they were not read.
    pub secrets: Option<ConfiguredSecrets>,
}

/// Use of a limited resource.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Usage {
    /// Amount in use.
    pub used: u64,
    /// Available amount, or `None` if it is unlimited or unknown.
    pub limit: Option<u64>,
}

/// State of a server's audit log.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct AuditFacts {
    /// Why the audit log can't be written, or `None` if it can.
    pub error: Option<String>,
    /// How often another process has changed, replaced or deleted the audit log in the last 24
    /// hours.
    pub foreign_changes: usize,
    /// Where the server writes its audit log instead, if another server has used the configured
    /// file.
    pub path_conflict: Option<String>,
    /// Time of the oldest record that is kept, in the format of RFC 3339, if it is known.
    pub oldest_record: Option<String>,
    /// Value of `audit.mode`, or `None` if the server runs a release that doesn't report it.
    pub mode: Option<String>,
    /// Whether the server has lost a record in the last 24 hours, or has found at a start in that
    /// time that its previous run may have lost one.
    pub has_recent_gap: bool,
}

/// Earlier runs of a cluster node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RestartHistory {
    /// Unix times of the latest restarts, oldest first.
    pub times: Vec<i64>,
    /// Whether the previous run ended without a shutdown.
    pub crashed: bool,
    /// Unix times of the restarts that followed a shutdown. If a server doesn't report them, all
    /// its restarts count as crashes.
    pub after_shutdown: Vec<i64>,
}

impl RestartHistory {
    /// Returns the number of restarts within [`RECENT_PERIOD`] of the Unix time `now`.
    pub fn recent_restarts(&self, now: i64) -> usize {
        count_recent(&self.times, now)
    }

    /// Returns the number of restarts within [`RECENT_PERIOD`] of the Unix time `now` that followed
    /// a run without a shutdown.
    pub fn recent_crashes(&self, now: i64) -> usize {
        let shutdowns = count_recent(&self.after_shutdown, now);
        self.recent_restarts(now).saturating_sub(shutdowns)
    }
}

fn count_recent(times: &[i64], now: i64) -> usize {
    times
        .iter()
        .filter(|time| now.abs_diff(**time) <= RECENT_PERIOD.as_secs())
        .count()
}

/// Facts that only a cluster node has.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MemberFacts {
    /// ID of the cluster in hex. Empty if unknown.
    pub cluster_id: String,
    /// Whether the node counts towards the quorum.
    pub voter: bool,
    /// Name of the leader, or `None` if the node knows of none.
    pub leader: Option<String>,
    /// Whether the node rejects the leader, because it has changes that the leader lacks.
    pub rejects_leader: bool,
    /// Paths at which the node has copies of keys that an erasure doesn't delete.
    pub other_copies: Vec<String>,
    /// Names of the nodes that have lost leadership in the last 15 minutes, one for each leader
    /// change.
    pub former_leaders: Vec<String>,
    /// Replication lag of each other member in log entries. Only the leader reports it.
    pub lags: BTreeMap<String, u64>,
    /// Seconds until the node stops serving keys. `None` if it has a quorum, or needs none to serve
    /// keys.
    pub reads_left: Option<u64>,
    /// Shortest recent round-trip time to each other member, in milliseconds.
    pub round_trips_ms: BTreeMap<String, u64>,
    /// Feature level of the cluster, if known.
    pub level: Option<u32>,
    /// Oldest release that can open the cluster's data, or `None` if all releases can.
    pub required_release: Option<String>,
    /// Highest feature level that the node supports.
    pub supported_level: u32,
    /// Number of keys that the cluster stores.
    pub keys: u64,
    /// Path of the data directory.
    pub directory: String,
    /// Whether the data directory has been deleted or moved while the node runs.
    pub directory_lost: bool,
    /// Free space on the file system of the data directory.
    pub free_bytes: u64,
    /// Whether that file system can take only a few more files; omitted if not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_inodes: bool,
    /// Free space below which the node rejects changes.
    pub needed_bytes: u64,
    /// Number of slow fsyncs among the last 64.
    pub slow_fsyncs: u32,
    /// Seconds that the current or last write of the Raft log has taken; omitted if less than 2.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow_write_seconds: Option<u64>,
    /// Unix time at which the node's certificate for the cluster port expires, if known.
    pub certificate_expires: Option<i64>,
    /// Why the node couldn't load a root key or join secret at a restart.
    pub restart_problem: Option<String>,
    /// Errors of the unseal services at their last test.
    pub unseal_errors: Vec<String>,
    /// The node's root keys and join secrets. `None` if it is not part of a cluster yet, or does
    /// not report them.
    pub secrets: Option<SecretFacts>,
    /// Number of key versions besides the first of each key.
    pub versions: Usage,
    /// Names of the keys whose scheduled rotations will soon reach the limit of versions. A long
    /// list is truncated.
    pub keys_near_version_limit: Vec<String>,
    /// Description of a limit that the KV secrets are close to, if there is one.
    pub kv_limit: Option<String>,
    /// Bytes of memory that each member needs for a start or a snapshot. `None` if the node runs a
    /// release that doesn't predict it.
    pub needed_memory: Option<u64>,
    /// Bytes of memory that each member may use, as it has last reported them.
    pub memory_limits: BTreeMap<String, u64>,
    /// Description of a second cluster with the same ID, if there is one.
    pub duplicate: Option<String>,
    /// Names of the members of which a copy runs at another address.
    pub copied_members: Vec<String>,
    /// State of the scheduled snapshots, or `None` if the node has no schedule.
    pub snapshots: Option<ScheduledSnapshots>,
    /// Unix time of the last download of a snapshot from this node since it started, if any. The
    /// client may have failed to store the file.
    pub snapshot_downloaded: Option<i64>,
    /// Unix time of the creation of the newest key that is a day old, and that a client has used.
    pub newest_used_key: Option<i64>,
    /// State of the backup jobs. `None` if the node runs a release that doesn't know it.
    pub backup_job: Option<crate::backup_job::BackupJobStatus>,
    /// Number of `keys` whose versions are all in the node's latest scheduled snapshot. `None` if
    /// the node runs a release that doesn't count them.
    pub keys_with_backup: Option<u64>,
    // "Other" keys are those that `keys_with_backup` does not count.
    /// Number of other `keys` whose versions are all in the node's latest downloaded snapshot.
    /// `None` if the node runs a release that includes them in `keys_with_backup`.
    pub keys_only_downloaded: Option<u64>,
    /// Whether the node has the setting `cluster.without_quorum: decrypt`.
    pub decrypts_without_quorum: bool,
    /// Names of the essential keys.
    pub essential_keys: Vec<String>,
    /// How far each other site is behind the node.
    pub site_lags: BTreeMap<String, crate::cluster::SiteLag>,
    /// Unix time up to which the node has all changes. `None` unless the node has a site and has
    /// lost the quorum.
    pub complete_as_of: Option<i64>,
    /// Names of the members that were excluded when this site took over from another one. Empty
    /// unless the operator has yet to end the takeover.
    pub takeover_excluded: Vec<String>,
    /// Value of `cluster.site`. Empty if the node has none, or runs a release that doesn't report
    /// it.
    pub site: String,
    /// The node's data from before it rejoined the cluster. `None` if `site` is empty.
    pub former_data: Option<FormerData>,
}

/// Why requests or connections of a client fail, or need attention.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ClientProblemKind {
    /// The client uses a removed key.
    RemovedKey,
    /// The client uses a disabled key, or a version that is disabled or removed.
    DisabledKey,
    /// The client uses a key that doesn't exist.
    MissingKey,
    /// The client's ciphertext can't be decrypted.
    BadCiphertext,
    /// The client has no identity, or lacks a permission.
    Denied,
    /// The handshake rejected a certificate whose identity has rights.
    RejectedCertificate,
    /// The client's certificate has expired, and is accepted because `tls.auth` is off.
    ExpiredCertificate,
    /// The handshake failed for another reason.
    Handshake,
    /// The client's request body is malformed.
    InvalidBody,
    /// The client sends a Vault request that the server doesn't serve.
    UnservedRequest,
    /// The client has too many listings, or requests for metrics or a status, in progress.
    BusyClient,
    /// The client's use of a key or a KV secret is rejected for another reason, such as an invalid
    /// name or parameter.
    InvalidRequest,
    /// The server causes the problem, or only a newer release knows this kind.
    #[default]
    #[serde(other)]
    Other,
}

impl ClientProblemKind {
    /// All kinds except [`Self::Other`], in the order of their declaration.
    pub const ALL: [Self; 12] = [
        Self::RemovedKey,
        Self::DisabledKey,
        Self::MissingKey,
        Self::BadCiphertext,
        Self::Denied,
        Self::RejectedCertificate,
        Self::ExpiredCertificate,
        Self::Handshake,
        Self::InvalidBody,
        Self::UnservedRequest,
        Self::BusyClient,
        Self::InvalidRequest,
    ];

    /// Returns the name used in JSON, log records and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::RemovedKey => "removed_key",
            Self::DisabledKey => "disabled_key",
            Self::MissingKey => "missing_key",
            Self::BadCiphertext => "bad_ciphertext",
            Self::Denied => "denied",
            Self::RejectedCertificate => "rejected_certificate",
            Self::ExpiredCertificate => "expired_certificate",
            Self::Handshake => "handshake",
            Self::InvalidBody => "invalid_body",
            Self::UnservedRequest => "unserved_request",
            Self::BusyClient => "busy_client",
            Self::InvalidRequest => "invalid_request",
            Self::Other => "other",
        }
    }
}

/// Recent problems of one kind that one client had.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ClientProblemSummary {
    /// Kind of the problems.
    pub kind: ClientProblemKind,
    /// Identity of the client, or its IP address if it has no identity.
    pub client: String,
    /// The client's latest IP address. Empty if unknown.
    pub ip: String,
    /// Names of the affected keys. A long list is truncated.
    pub keys: BTreeSet<String>,
    /// Key version that was missing or disabled in the latest problem; omitted for other problems.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// Name of the key, if the latest problem is known to concern the whole key and not just one
    /// version. Not sent to other nodes.
    #[serde(skip)]
    pub whole_key: Option<String>,
    /// Time of the latest problem. Not sent to other nodes.
    #[serde(skip)]
    pub occurred_at: Option<Timestamp>,
    /// Number of affected requests or connections.
    pub count: u64,
    /// Seconds since the latest problem.
    pub age: u64,
    /// Whether the cause is known to be repaired.
    pub is_resolved: bool,
    /// Description of the latest problem.
    pub message: String,
}

/// One server's part of a support bundle.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BundleFiles {
    /// The configured settings without secrets, one per line.
    pub settings: String,
    /// The latest lines of the error log.
    pub log: String,
    /// The metrics, in the Prometheus text format.
    pub metrics: String,
}

reader!(parse_survey -> Survey, "/v1/diagnose");
