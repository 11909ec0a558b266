//! Limits and timeouts that several crates use. All others are next to their user, or in the
//! `limits.rs` of their crate. A request that exceeds a capacity limit gets a 503 response, and no
//! queue grows without bound.

use std::time::Duration;

/// Maximum number of items in the `batch_input` of a Vault transit request. It equals Vault's
/// default limit for arrays.
pub const TRANSIT_BATCH_ITEMS_MAX: usize = 10_000;

/// Bodies up to this size are processed on the connection's thread, larger ones on the blocking
/// pool.
///
/// Decoding or encrypting this much takes a fraction of a millisecond. For less, switching threads
/// adds up to half of the cost.
pub const INLINE_BODY_BYTES_MAX: usize = 512 << 10;

/// Bodies up to this size are cheap to keep in memory.
pub const SMALL_BODY_BYTES_MAX: usize = 64 << 10;

/// Timeout for a TLS handshake.
pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long an idle connection stays open. It exceeds the 90 s of Go clients, so that the client
/// closes first.
pub const KEEP_ALIVE: Duration = Duration::from_secs(120);

/// How long idle connections stay open at shutdown. It is longer than a round trip, so that a
/// client can send one more request and learn that the server is stopping.
pub const IDLE_GRACE: Duration = Duration::from_millis(400);

/// How long requests in flight may continue at shutdown before their connections are closed.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// Capacity of an actor's mailbox, in messages.
pub const MAILBOX_CAPACITY: usize = 1024;

/// Maximum number of keys in the cache. When it is full, unused keys are evicted.
pub const CACHED_KEYS_MAX: usize = 1_000_000;

/// Timeout for one keystore call.
pub const STORE_CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// Timeout for connecting to an external keystore, including the TLS handshake.
pub const REMOTE_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for one attempt of a request to an external keystore, from connecting to the last byte.
pub const REMOTE_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum size of an external keystore's response to one list call.
pub const REMOTE_LISTING_BYTES_MAX: usize = 32 << 20;

/// Maximum number of pages in one listing of an external keystore.
pub const REMOTE_PAGES_MAX: usize = 20_000;

/// How long startup waits for the cloud metadata server, which may not be ready yet when the pod or
/// container starts.
pub const METADATA_STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval for polling a keystore that deletes keys in the background, with ±50% jitter.
pub const DELETION_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum number of keys that are compared to check whether two configurations refer to the same
/// keystore.
pub const KEYS_COMPARED_MAX: usize = 8;

/// Maximum number of log events queued per subscriber. A slow subscriber loses the oldest events.
pub const LOG_SUBSCRIBER_QUEUE: usize = 1024;

/// Period for which a diagnosis counts restarts, leader changes and pauses.
pub const RECENT_PERIOD: Duration = Duration::from_secs(15 * 60);

/// Largest difference between two clocks that is not reported. The alert `KesClockWrong` has the
/// same threshold.
pub const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_secs(30);

/// Largest replication lag in log entries that is not reported. The alert `KesFollowerLagging` has
/// the same threshold.
pub const LAG_ENTRIES_MAX: u64 = 1_000;

/// Shortest delay of a timer that counts as a pause of the process.
pub const PAUSE_MIN: Duration = Duration::from_secs(1);

/// Total duration of the pauses within [`RECENT_PERIOD`] from which they are reported.
pub const PAUSES_REPORTED_FROM: Duration = Duration::from_secs(5);

/// Duration above which an fsync counts as slow. The alert `KesFsyncSlow` has the same threshold.
pub const SLOW_FSYNC: Duration = Duration::from_millis(100);

/// Duration of a single file operation from which its disk or folder counts as not responding.
pub const HUNG_DISK_TIME: Duration = Duration::from_secs(10);

/// Number of keys from which a cluster is reported to be close to its limit. The alert
/// `KesManyKeys` has the same threshold.
pub const MANY_CLUSTER_KEYS: usize = CLUSTER_KEYS_MAX / 5 * 4;

/// Maximum number of subscribers per log stream.
pub const LOG_SUBSCRIBERS_MAX: usize = 256;

/// Maximum number of keys in a cluster. All keys are kept in memory, and this many take about
/// 0.5 GB.
///
/// This limit and the next six determine which Raft commands are rejected, so they must be equal
/// on all nodes.
pub const CLUSTER_KEYS_MAX: usize = 1_000_000;

/// Maximum number of removed (deleted but restorable) keys per name. A health check may create and
/// delete the same key every minute.
pub const KEY_REMOVED_MAX: usize = 100;

/// Highest allowed key version number. All versions are loaded when a key is used, and their
/// metadata must fit into one response.
pub const KEY_VERSIONS_MAX: u32 = 5000;

/// Maximum number of key versions in a cluster, excluding each key's first version. All versions
/// are kept in memory, and this many take about 1 GB.
pub const CLUSTER_VERSIONS_MAX: usize = 2_000_000;

/// Maximum encrypted size of all KV secrets in a cluster, including the removed ones.
pub const CLUSTER_SECRET_BYTES_MAX: usize = 256 << 20;

/// Maximum number of command results that a cluster remembers, so that a retried request is not
/// applied twice. At this limit, the older half is dropped.
pub const CLUSTER_RESPONSES_MAX: usize = 8192;

/// Maximum encoded size of any value that is persisted or sent between nodes, except for snapshots.
pub const ENCODED_BYTES_MAX: usize = 1 << 20;

/// Maximum size of the JSON in one version of a KV secret. Encrypted, it fits into one record.
pub const SECRET_VALUE_BYTES_MAX: usize = 15 << 10;

/// Number of versions from which a KV secret is reported to be close to its limit.
pub const MANY_SECRET_VERSIONS: u32 = KEY_VERSIONS_MAX / 5 * 4;

/// Highest version number of a signing key. Its description contains the public keys of all
/// versions.
pub const SIGNING_KEY_VERSIONS_MAX: u32 = 1000;

/// Maximum size of the description of a key. The public key of an ML-DSA-87 version takes 3.5 KB.
pub const KEY_DESCRIPTION_BYTES_MAX: usize = 5 << 20;

/// Number of log entries between Raft snapshots. A follower that lags by this many entries receives
/// a snapshot instead. Debug builds use a tenth of the value, so that tests create many snapshots.
pub const SNAPSHOT_LOG_ENTRIES: u64 = if cfg!(debug_assertions) { 500 } else { 5_000 };

/// Maximum number of log entries that are kept after a Raft snapshot, so that a slightly lagging
/// follower doesn't need the snapshot.
pub const SNAPSHOT_LOG_KEPT: u64 = SNAPSHOT_LOG_ENTRIES / 5;

/// Timeout for a call with a vote, a heartbeat or log entries. It allows for several slow fsyncs. A
/// node that is down is detected earlier, because its connection closes or doesn't respond to
/// pings.
pub const RAFT_CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Approximate size limit of the log entries in one call. A single larger entry is sent alone. At 5
/// Mbit/s, a call of this size takes 0.2 s, so the follower doesn't conclude that the leader is
/// down.
pub const APPEND_BYTES_MAX: usize = 128 << 10;

/// Maximum number of proposals in one Raft log entry.
pub const BATCH_PROPOSALS_MAX: usize = 128;

/// Maximum total size of the proposals in one Raft log entry. A single proposal may be larger.
pub const BATCH_BYTES_MAX: usize = 48 << 10;

/// Timeout for a read barrier (`keswick_raft::Reads::read_barrier`).
pub const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum pause before a node looks for the leader again. The pause ends early if the node's view
/// of the cluster changes.
pub const FORWARD_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How often a node checks whether its root keys are still available from their configured source.
pub const ROOT_KEY_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Initial pause before a node retries unwrapping its root key.
pub const UNSEAL_PAUSE_MIN: Duration = Duration::from_secs(1);

/// Timeout for a membership change, including the time that a new member needs to catch up.
pub const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(90);

/// Maximum size of a Raft snapshot that a node accepts.
pub const SNAPSHOT_BYTES_MAX: u64 = 16 << 30;

/// How often a node checks all claims.
pub const CLAIMS_INTERVAL: Duration = Duration::from_secs(1);

/// Number of keys that a migration copies concurrently.
pub const KEY_COPY_CONCURRENCY: usize = 32;

/// Maximum pause before a migration retries a failed copy.
pub const COPY_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Timeout for copying a key on demand during a live keystore migration, when a client creates or
/// reads the key. After a timeout, the key is copied in the background or at the next read.
pub const LIVE_COPY_TIMEOUT: Duration = Duration::from_secs(4);

/// How often a node checks whether its data is too stale to be served.
pub const STALENESS_INTERVAL: Duration = Duration::from_millis(500);

/// Minimum interval between metric exports.
pub const METRIC_EXPORT_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Default for `cluster.keep_deleted`: the number of hours for which a removed key can be restored.
pub const KEEP_DELETED_HOURS: u32 = 30 * 24;
