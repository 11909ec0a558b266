//! Limits and timeouts that several files use or that depend on each other. All other limits are defined where they are
//! used. A request that exceeds a capacity limit gets a 503 response, and no queue grows without bound.

use std::time::Duration;

/// Maximum size of a stored value that a file keystore reads.
pub const STORED_VALUE_BYTES_MAX: usize = 1 << 20;

/// Maximum size of a request body. It equals the "1 MB" limit of MinIO KES.
pub const BODY_BYTES_MAX: usize = 1_000_000;

/// Maximum body size of a Vault transit request that encrypts or decrypts. It equals the default of Vault.
pub const TRANSIT_BODY_BYTES_MAX: usize = 32 << 20;

/// Maximum number of items in the `batch_input` of a Vault transit request. It equals Vault's default limit for arrays.
pub const TRANSIT_BATCH_ITEMS_MAX: usize = 10_000;

/// Maximum body size of a request that writes a policy. The cluster's limit for storing a policy is lower:
/// [`RECORD_BYTES_MAX`].
pub const POLICY_BODY_BYTES_MAX: usize = 1 << 20;

/// Maximum total size of the names in a list response. This is the official SDK's response limit, minus space for the
/// rest of the JSON.
pub const LIST_RESPONSE_BYTES_MAX: usize = (1 << 20) - 4096;

/// Bodies up to this size are processed on the connection's thread, larger ones on the blocking pool.
pub const INLINE_BODY_BYTES_MAX: usize = 64 << 10;

/// Timeout for a TLS handshake.
pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for receiving a request head.
pub const REQUEST_HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for receiving a request body.
pub const REQUEST_BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long an idle connection stays open. It exceeds the 90 s of Go clients, so that the client closes first.
pub const KEEP_ALIVE: Duration = Duration::from_secs(120);

/// How long a write may stall because the client doesn't read.
pub const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum number of concurrent requests on one HTTP/2 connection.
pub const H2_STREAMS_MAX: u32 = 250;

/// How long idle connections stay open at shutdown. It is longer than a round trip, so that a client can send one more
/// request and learn that the server is stopping.
pub const IDLE_GRACE: Duration = Duration::from_millis(400);

/// How long requests in flight may continue at shutdown before their connections are closed.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// Capacity of an actor's mailbox, in messages.
pub const MAILBOX_CAPACITY: usize = 1024;

/// Maximum number of keys in the cache. When it is full, a load evicts unused keys.
pub const CACHED_KEYS_MAX: usize = 1_000_000;

/// Timeout for one keystore call.
pub const STORE_CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// Timeout for connecting to an external keystore, including the TLS handshake.
pub const REMOTE_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for one attempt of a request to an external keystore, from connecting to the last byte.
pub const REMOTE_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for a request to an external keystore, including all retries. It is below [`STORE_CALL_TIMEOUT`], so that
/// the keystore client can report the cause and check whether a create took effect.
pub const REMOTE_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of attempts per request to an external keystore, including the first. A keystore with more addresses
/// gets more attempts.
pub const REMOTE_ATTEMPTS_MAX: usize = 3;

/// Maximum number of concurrent requests to one external keystore. Further requests wait until their timeout.
pub const REMOTE_REQUESTS_MAX: usize = 64;

/// Maximum number of requests that can queue for an external keystore once `REMOTE_REQUESTS_MAX` is reached. Equal to
/// [`KEY_LOADS_MAX`].
pub const REMOTE_REQUESTS_WAITING_MAX: usize = 4096;

/// Maximum size of an external keystore's response to one list call.
pub const REMOTE_LISTING_BYTES_MAX: usize = 32 << 20;

/// Maximum number of pages in one listing of an external keystore.
pub const REMOTE_PAGES_MAX: usize = 20_000;

/// Number of consecutive failed requests after which the circuit breaker of an external keystore opens.
pub const CIRCUIT_FAILURES: u32 = 5;

/// Initial time for which an external keystore's circuit breaker stays open, with ±25% jitter. The time doubles up to
/// [`CIRCUIT_PAUSE_MAX`].
pub const CIRCUIT_PAUSE_MIN: Duration = Duration::from_millis(500);

/// Maximum time for which an external keystore's circuit breaker stays open. Noticing that the keystore has recovered
/// can take this much longer.
pub const CIRCUIT_PAUSE_MAX: Duration = Duration::from_secs(2);

/// How long startup waits for the cloud metadata server, which may not be ready yet when the pod or container starts.
pub const METADATA_STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for logging out of an external keystore. A token that is not revoked in time is left to expire.
pub const LOGOUT_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay after creating a key in Azure, so that no later write gets the same timestamp. It allows one second for clock
/// resolution and one for clock skew.
pub const AZURE_CREATE_SETTLE_TIME: Duration = Duration::from_secs(2);

/// Maximum time for which a keystore replica may still return a deleted key. During this time, that key is read from
/// the primary server.
pub const REPLICA_LAG_MAX: Duration = Duration::from_secs(10 * 60);

/// Maximum number of deleted key names that are remembered for [`REPLICA_LAG_MAX`].
pub const DELETED_NAMES_MAX: usize = 10_000;

/// Interval for polling a keystore that deletes keys in the background, with ±50% jitter.
pub const DELETION_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long key creation waits for AWS to finish deleting an earlier key with the same name.
///
/// The deletion can take two minutes. The wait must still be shorter than [`CLAIM_LEASE`], or the lock on the key name
/// would expire and another node would take over.
pub const AWS_DELETION_TIME_MAX: Duration = Duration::from_secs(3);

/// How long to wait for Azure to finish a deletion when a key is deleted or its name is reused. The whole operation
/// must fit into [`STORE_CALL_TIMEOUT`].
pub const AZURE_DELETION_TIME_MAX: Duration = Duration::from_secs(6);

/// Interval between background attempts to purge an Azure key whose deletion is slow.
pub const AZURE_PURGE_PAUSE: Duration = Duration::from_secs(5);

/// How long to keep trying to purge an Azure key in the background. Attempts are [`AZURE_PURGE_PAUSE`] apart.
pub const AZURE_PURGE_TIME_MAX: Duration = Duration::from_secs(10 * 60);

/// Maximum number of queued operations per kind in a file keystore. It equals [`KEY_LOADS_MAX`], so that a burst of
/// cache misses after startup hits the cache's limit first.
pub const FILE_OPERATIONS_WAITING_MAX: usize = 4096;

/// Maximum number of files that are sampled when a key directory is opened, for example to check whether any key can be
/// decrypted.
pub const KEY_FILES_TRIED_MAX: usize = 256;

/// Maximum number of concurrent key loads into the cache.
pub const KEY_LOADS_MAX: usize = 4096;

/// Maximum number of keys that are compared to check whether two configurations refer to the same keystore.
pub const KEYS_COMPARED_MAX: usize = 8;

/// How long another node may take to confirm that it uses the same keystore as this node.
pub const KEYSTORE_PROBE_TIMEOUT: Duration = Duration::from_secs(7);

/// Interval between status probes of the keystore.
pub const STORE_PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// Minimum interval between unscheduled keystore probes. One is triggered when a call's result contradicts the known
/// keystore status.
pub const STORE_REPROBE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Maximum number of log events queued per subscriber. A slow subscriber loses the oldest events.
pub const LOG_SUBSCRIBER_QUEUE: usize = 1024;

/// Period for which a diagnosis counts restarts, leader changes and pauses.
pub const RECENT_PERIOD: Duration = Duration::from_secs(15 * 60);

/// Largest difference between two clocks that is not reported. The alert `KesClockWrong` has the same threshold.
pub const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_secs(30);

/// Largest replication lag in log entries that is not reported. The alert `KesFollowerLagging` has the same threshold.
pub const LAG_ENTRIES_MAX: u64 = 1_000;

/// Shortest delay of a timer that counts as a pause of the process.
pub const PAUSE_MIN: Duration = Duration::from_secs(1);

/// Total duration of the pauses within [`RECENT_PERIOD`] from which they are reported.
pub const PAUSES_REPORTED_FROM: Duration = Duration::from_secs(5);

/// Duration above which an fsync counts as slow. The alert `KesFsyncSlow` has the same threshold.
pub const SLOW_FSYNC: Duration = Duration::from_millis(100);

/// Number of keys from which a cluster is reported to be close to its limit. The alert `KesManyKeys` has the same
/// threshold.
pub const MANY_CLUSTER_KEYS: usize = CLUSTER_KEYS_MAX / 5 * 4;

/// Maximum number of subscribers per log stream.
pub const LOG_SUBSCRIBERS_MAX: usize = 256;

/// Maximum size of the audit records that one thread may buffer. In required mode, new requests are rejected at half of
/// this size, which leaves space for requests in flight.
pub const AUDIT_BUFFER_BYTES_MAX: usize = 16 << 20;

/// Threshold for a thread's audit buffer, in bytes. Beyond it, responses wait until their audit record is written.
pub const AUDIT_UNAWAITED_BYTES_MAX: usize = 512 << 10;

/// Timeout for writing a record to the audit log.
pub const AUDIT_WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Approximate maximum size of the audit log lines that are queued for the syslog server.
pub const AUDIT_SYSLOG_BYTES: usize = 16 << 20;

/// Maximum number of keys in a cluster. All keys are kept in memory, and this many take about 0.5 GB.
///
/// This limit and the next seven determine which Raft commands are rejected, so they must be equal on all nodes.
pub const CLUSTER_KEYS_MAX: usize = 1_000_000;

/// Maximum number of policies in a cluster.
pub const CLUSTER_POLICIES_MAX: usize = 10_000;

/// Maximum number of identities that can have a policy assigned in a cluster.
pub const CLUSTER_IDENTITIES_MAX: usize = 100_000;

/// Maximum number of claims (locks on key names) in a cluster. Each key creation or deletion in an external keystore
/// holds one claim.
pub const CLUSTER_RESERVATIONS_MAX: usize = 10_000;

/// Maximum number of key versions in a cluster, excluding each key's first version. All versions are kept in memory,
/// and this many take about 1 GB.
pub const CLUSTER_VERSIONS_MAX: usize = 2_000_000;

/// Maximum number of removed (deleted but restorable) keys in a cluster. They are all kept in memory.
pub const CLUSTER_DELETED_MAX: usize = 1_000_000;

/// Headroom below [`CLUSTER_DELETED_MAX`] that is required to accept a restorable deletion. It leaves space for
/// concurrent deletions that commit first.
pub const CLUSTER_DELETED_RESERVE: usize = 1000;

/// Maximum number of removed (deleted but restorable) keys per name. A health check may create and delete the same key
/// every minute.
pub const KEY_DELETED_MAX: usize = 100;

/// Highest allowed key version number. All versions are loaded when a key is used, and their metadata must fit into one
/// response.
pub const KEY_VERSIONS_MAX: u32 = 5000;

/// Maximum number of command results that a cluster remembers, so that a retried request is not applied twice. At this
/// limit, the older half is dropped.
pub const CLUSTER_RESPONSES_MAX: usize = 8192;

/// Maximum size of an encoded database record. The database would put larger values into separate files, which it
/// neither syncs nor removes.
pub const RECORD_BYTES_MAX: usize = 16 << 10;

/// Maximum encoded size of any value that is persisted or sent between nodes, except for snapshots.
pub const ENCODED_BYTES_MAX: usize = 1 << 20;

/// Maximum size of one value in a node's database. Larger values are split. sled writes up to 17 adjacent values as one
/// page, and stores a page above 128 KiB outside of the file that it syncs.
pub const DB_VALUE_BYTES_MAX: usize = 4096;

/// Approximate size of each database batch when the Raft state machine is written to disk.
pub const DB_BATCH_BYTES: usize = 1 << 20;

/// Maximum delay between applying a Raft log entry and writing the state machine to disk. After a crash, the unwritten
/// entries are applied again.
pub const STATE_WRITE_PAUSE: Duration = Duration::from_millis(100);

/// Minimum free disk space for the data directory, on top of the current database size. Below this, the node rejects
/// changes.
pub const DISK_FREE_BYTES_MIN: u64 = 64 << 20;

/// Free space that an uploaded or scheduled snapshot file must leave on the disk of the data directory.
pub const DATA_DISK_RESERVE_BYTES: u64 = 256 << 20;

/// Delay before a follower with a nearly full disk rejects Raft log entries, which the leader then sends again. It is
/// well below the heartbeat interval, because the leader sends no heartbeat while it waits.
pub const DISK_FULL_PAUSE: Duration = Duration::from_millis(20);

/// How long the CLI waits for a server before it tells the user that it is still waiting.
pub const SLOW_RESPONSE_NOTICE_DELAY: Duration = Duration::from_secs(2);

/// How long a member may fail to respond to the leader before it is reported as unresponsive.
pub const MEMBER_SILENCE_MAX: Duration = Duration::from_secs(3);

/// How long a leader keeps its role without a response from a majority. Slow disks extend this time.
pub const LEADER_QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// The `nice` value of background threads.
pub(crate) const BACKGROUND_NICENESS: i32 = 10;

/// Number of log entries between Raft snapshots. A follower that lags by this many entries receives a snapshot instead.
/// Debug builds use a tenth of the value, so that tests create many snapshots.
pub const SNAPSHOT_LOG_ENTRIES: u64 = if cfg!(debug_assertions) { 500 } else { 5_000 };

/// Number of log entries that are kept after a Raft snapshot, so that a slightly lagging follower doesn't need the
/// snapshot.
pub const SNAPSHOT_LOG_KEPT: u64 = SNAPSHOT_LOG_ENTRIES / 5;

/// Timeout for a call with a vote, a heartbeat or log entries. It allows for several slow fsyncs. A node that is down
/// is detected earlier, because its connection closes or doesn't respond to pings.
pub const RAFT_CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Approximate size limit of the log entries in one call. A single larger entry is sent alone. At 5 Mbit/s, a call of
/// this size takes 0.2 s, so the follower doesn't conclude that the leader is down.
pub const APPEND_BYTES_MAX: usize = 128 << 10;

/// Timeout for sending a small Raft snapshot to another node. Larger snapshots get more time.
pub const SNAPSHOT_SEND_TIMEOUT: Duration = Duration::from_secs(300);

/// Maximum number of proposals in one Raft log entry.
pub const BATCH_PROPOSALS_MAX: usize = 128;

/// Maximum total size of the proposals in one Raft log entry. A single proposal may be larger.
pub const BATCH_BYTES_MAX: usize = 48 << 10;

/// Maximum number of callers that can wait for the result of one shared cluster query, such as a read barrier.
pub const ROUND_WAITERS_MAX: usize = 16 << 10;

/// Timeout for committing a change, including any leader changes.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of requests that wait for a read barrier during authorization. This plus [`KEY_LOADS_MAX`] must stay
/// below [`ROUND_WAITERS_MAX`].
pub const POLICY_BARRIERS_MAX: usize = 4096;

/// Timeout for a read barrier, which waits until this node has applied everything that the leader has committed.
pub const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for a leader to confirm its leadership with a quorum.
pub const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum pause before a node looks for the leader again. The pause ends early if the node's view of the cluster
/// changes.
pub const FORWARD_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Timeout for the `describe` call, which queries another node about itself.
pub const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for all members to apply a change before a dependent change starts. It exceeds
/// [`DESCRIBE_TIMEOUT`], so that an unresponsive member is skipped instead of delaying the others.
pub const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a node checks whether its root keys are still available from their configured source.
pub const ROOT_KEY_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Initial pause before a node retries unwrapping its root key.
pub const UNSEAL_PAUSE_MIN: Duration = Duration::from_secs(1);
/// Maximum pause before a node retries unwrapping its root key. The first pause is [`UNSEAL_PAUSE_MIN`].
pub const UNSEAL_PAUSE_MAX: Duration = Duration::from_secs(4);

/// Timeout for a membership change, including the time that a new member needs to catch up.
pub const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(90);

/// Maximum interval between updates of a node's view of the cluster.
pub const VIEW_INTERVAL: Duration = Duration::from_millis(100);

/// Timeout for each step of shutting down a node's Raft instance.
pub const RAFT_STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Number of records that a root key rotation re-encrypts per batch.
pub const RESEAL_BATCH: usize = 64;

/// How long a purge request waits until the key is wiped from the disks of all nodes. This plus [`PROPAGATION_TIMEOUT`] and
/// [`DESCRIBE_TIMEOUT`] must stay below [`REMOTE_REQUEST_TIMEOUT`], the timeout of an edge server.
pub const WIPE_TIMEOUT: Duration = Duration::from_secs(4);

/// Interval between checks of whether a purged key is wiped from all disks.
pub const WIPE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum number of concurrent TLS handshakes on the cluster port. At the limit, a new handshake aborts the oldest.
/// Legitimate nodes finish within a few round trips, so stalled connections can't lock them out.
pub const CLUSTER_HANDSHAKES_MAX: usize = 128;

/// Maximum size of one message between nodes.
pub const CLUSTER_MESSAGE_BYTES_MAX: usize = 4 << 20;

/// Maximum HTTP/2 header list size for calls between nodes.
pub const CLUSTER_HEADER_LIST_BYTES_MAX: u32 = 16 << 10;

/// HTTP/2 per-stream flow-control window for calls between nodes. A ping waits behind this much data of a Raft
/// snapshot, which at 5 Mbit/s must take less than [`CLUSTER_PING_TIMEOUT`].
pub const CLUSTER_STREAM_WINDOW_BYTES: u32 = 512 << 10;

/// HTTP/2 per-connection flow-control window for calls between nodes.
pub const CLUSTER_CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

/// Timeout for connecting to another node, including the handshake. It is short so that, after a partition, a new
/// connection doesn't wait for a TCP retransmission timer that has backed off.
pub const CLUSTER_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between pings on a connection between nodes.
pub const CLUSTER_PING_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for the response to a ping, after which the connection is closed. This detects a peer that has lost power or
/// network without closing the connection.
pub const CLUSTER_PING_TIMEOUT: Duration = Duration::from_secs(2);

/// Initial pause before reconnecting to another node or retrying a Raft call. The pause doubles up to
/// [`CLUSTER_REDIAL_PAUSE_MAX`].
pub const CLUSTER_REDIAL_PAUSE_MIN: Duration = Duration::from_millis(20);

/// Maximum pause before reconnecting to another node. After a partition ends, the cluster may stay without a leader for
/// this much longer.
pub const CLUSTER_REDIAL_PAUSE_MAX: Duration = Duration::from_millis(500);

/// Maximum age of a connection between nodes, so that a connection doesn't outlive its certificates for long.
pub const CLUSTER_CONNECTION_AGE_MAX: Duration = Duration::from_secs(2 * 24 * 3600);

/// Maximum number of Raft snapshots received at the same time: one from the leader and one from a former leader.
pub const SNAPSHOTS_RECEIVED_MAX: usize = 2;

/// Upper bound on the timeout of a call between nodes, whatever the caller requests.
pub const CLUSTER_CALL_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Size of the chunks in which a Raft snapshot is sent.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;

/// Maximum size of a Raft snapshot that a node accepts.
pub const SNAPSHOT_BYTES_MAX: u64 = 16 << 30;

/// Maximum number of members in a cluster, including learners.
pub const CLUSTER_NODES_MAX: usize = 64;

/// How long a claim (lock on a key name) allows its holder to change the external keystore. The lease starts when the
/// claim is requested. After it expires, the holder starts no keystore calls and ignores late responses.
pub const CLAIM_LEASE: Duration = Duration::from_secs(4);

/// How long a claim (lock on a key name) must keep the same holder before another node takes it over. It exceeds
/// `CLAIM_LEASE` to allow for clock drift and for keystore calls that are still running.
pub const CLAIM_TAKEOVER_AFTER: Duration = Duration::from_secs(8);

/// How long a request waits for the claim (lock) on a key name. This leaves time to take over another node's claim and
/// finish its operation. This plus [`CLAIM_LEASE`] must fit into [`STORE_CALL_TIMEOUT`].
pub const CLAIM_WAIT_MAX: Duration = Duration::from_secs(10);

/// How often a node checks all claims (locks on key names).
pub const CLAIMS_INTERVAL: Duration = Duration::from_secs(1);

/// Number of keys that a migration copies concurrently.
pub const KEY_COPY_CONCURRENCY: usize = 32;

/// Maximum pause before a migration retries a failed copy.
pub const COPY_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Timeout for copying a key on demand during a live keystore migration, when a client creates or reads the key. After
/// a timeout, the key is copied in the background or at the next read.
pub const LIVE_COPY_TIMEOUT: Duration = Duration::from_secs(4);

/// Maximum number of keys with unconfirmed changes that a live keystore migration tracks. Beyond this, the migration
/// compares all keys again.
pub const LIVE_UNCONFIRMED_KEYS_MAX: usize = 10_000;

/// Timeout for switching to the new keystore at the end of a live migration. Key changes are blocked during the switch.
pub const LIVE_CUT_OVER_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a node checks whether its data is too stale to be served.
pub const STALENESS_INTERVAL: Duration = Duration::from_millis(500);

/// How long a node keeps the key shares that unsealed it after the cluster has gained a quorum. The quorum could be
/// lost again before all members are unsealed.
pub const KEY_SHARE_RETENTION: Duration = Duration::from_secs(30);

/// Maximum size of a snapshot file that can be restored.
pub const RESTORE_BYTES_MAX: u64 = SNAPSHOT_BYTES_MAX;

/// Timeout for exporting the remaining telemetry at shutdown.
pub const EXPORT_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Minimum interval between metric exports.
pub const METRIC_EXPORT_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Maximum number of trace contexts in one message to a follower, one per proposal. Each takes about 100 bytes of
/// headers, and all must fit into [`CLUSTER_HEADER_LIST_BYTES_MAX`].
pub const TRACED_PROPOSALS_PER_MESSAGE: usize = 32;

/// Default for `cluster.keep_deleted`: the number of hours for which a removed key can be restored.
pub const KEEP_DELETED_HOURS: u32 = 30 * 24;

/// Maximum number of root key IDs that are taken from an unseal service's list of the root keys that it needs.
pub const REQUIRED_ROOT_KEYS_MAX: usize = 32;
