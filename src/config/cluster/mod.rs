//! The `cluster` section: the name, addresses, data directory, root keys and timing of this node.
//!
//! To add a setting, read it in `file.rs`, validate it in `resolve.rs`, and add it to
//! `ClusterConfig`. The compiler then leads to `node/cluster/prepared.rs` and
//! `node/config_summary.rs`. Add the setting to `Settings` in `raft/settings.rs`, so that a reload
//! warns that it needs a restart. `config/lib.rs` has the steps for all settings. Two kinds need
//! more:
//!
//! * If other members act on the value, as on `cluster.keep_deleted`, add an `optional` field to
//!   `DescribeResponse` in `proto/kes/cluster/v1/control.proto`, and generate its code
//!   (`docs/design/testing.md`). Add the value to `MemberSettings` in `raft/settings.rs`, and the
//!   compiler lists its sender and its receiver. The previous release doesn't report it. Only a
//!   value that must outlast the member needs `MemberRecord` in `state_machine/members.rs`, with a
//!   new feature level.
//! * If the setting limits the cluster's keys, check it before the proposal, as
//!   `cluster/keys/memory.rs` does. `state_machine` must never read the configuration, or the
//!   members' states would differ. Fixed limits are in `base/limits.rs`.

mod address;
mod file;
mod key_source;
mod resolve;
mod snapshots;

use std::path::PathBuf;
use std::time::Duration;

use keswick_base::secret::SecretString;
use keswick_crypto::at_rest::ClusterId;

use crate::keystore::WrappingKeyConfig;
pub(crate) use file::RawClusterConfig;
pub use key_source::{parse_key_file, read_key_file};
pub use snapshots::{S3Config, S3Url, SnapshotPlace, SnapshotsConfig};

/// Settings of the `cluster` section. Doesn't implement `Debug`, because it may hold a root key.
pub struct ClusterConfig {
    /// Validated name of this node.
    pub name: String,
    /// Address on which to listen for other nodes, as `IP:PORT` or `:PORT`. Fully validated only
    /// when the node starts.
    pub address: String,
    /// Address at which other nodes reach this node, `HOST:PORT`.
    pub advertise: String,
    /// URL at which clients reach this node, `https://HOST[:PORT]`. Used only for display.
    pub api: Option<String>,
    /// Path of the data directory, as configured.
    pub path: PathBuf,
    /// Source of the root keys.
    pub root_keys: KeySource,
    /// Source of the join secrets. With `None`, nodes authenticate each other with the root key.
    pub join_secrets: Option<KeySource>,
    /// Named services that unwrap root keys. Each wrapped root key refers to its service by name.
    pub unseal: Vec<(String, WrappingKeyConfig)>,
    /// Name and `HOST:PORT` of each founding member, in file order. Names and addresses are unique.
    /// Empty for a node that will join an existing cluster.
    pub members: Vec<(String, String)>,
    /// Address overrides for other nodes: the advertised address of a node, and the address to dial
    /// instead. Both are `HOST:PORT`, and the advertised addresses are unique.
    pub routes: Vec<(String, String)>,
    /// Interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// Minimum election timeout. A follower waits up to twice as long for a heartbeat. At least
    /// three heartbeat intervals.
    pub election: Duration,
    /// How long a node keeps serving keys after losing contact with a quorum. Zero disables stale
    /// reads.
    pub stale_reads: Duration,
    /// Whether the node still decrypts after `stale_reads`, and after a start without a quorum.
    pub decrypts_without_quorum: bool,
    /// Whether the cluster stops growing at the node's memory limit. Otherwise the node only warns.
    pub enforces_memory_limit: bool,
    /// Name of the node's site. Empty if it has none.
    pub site: String,
    /// ID of the existing cluster, or `None` if a new cluster may be founded.
    pub id: Option<ClusterId>,
    /// Whether keys may migrate between the cluster and the configured external keystore.
    pub migrate: bool,
    /// Delay before the feature level is raised automatically, counted from when all members
    /// support the new level. If `None`, only an operator can raise it.
    pub raise_level_after: Option<Duration>,
    /// Number of hours for which a removed key can be restored. With 0, deletion is permanent.
    pub keep_deleted_hours: u32,
    /// Interval in hours at which new keys are rotated automatically. 0 disables rotation.
    pub rotate_every_hours: u32,
    /// Where and how often snapshot files are written, or `None` if this node writes none.
    pub snapshots: Option<SnapshotsConfig>,
}

/// Source of secrets that all nodes of a cluster share.
pub struct KeySource {
    /// Purpose of the secrets.
    pub kind: SharedSecretKind,
    /// Location of the secrets.
    pub place: SharedSecretLocation,
}

/// Purpose of a secret that all nodes share.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SharedSecretKind {
    /// `cluster.root_key`: encrypts the stored records.
    RootKey,
    /// `cluster.join_secret`: authenticates the nodes to each other.
    JoinSecret,
}

/// Location of shared secrets.
pub enum SharedSecretLocation {
    /// A file with one secret per line.
    File(PathBuf),
    /// A comma-separated list in the configuration itself.
    Value(SecretString),
}
