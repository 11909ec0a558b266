//! Limits and timeouts that several files of this crate use.

use std::time::Duration;

/// How long another node may take to confirm that it uses the same keystore as this node.
pub(crate) const KEYSTORE_PROBE_TIMEOUT: Duration = Duration::from_secs(7);

/// Delay before a follower rejects Raft log entries that it has no space for or can't decode, which
/// the leader then sends again.
pub(crate) const RESEND_PAUSE: Duration = Duration::from_millis(20);

/// Maximum number of log entries per message. A follower catches up by at most this many entries
/// per round trip.
pub(crate) const APPEND_ENTRIES_MAX: u64 = 512;

/// How long a member may fail to respond to the leader before it is reported as unresponsive.
pub(crate) const MEMBER_SILENCE_MAX: Duration = Duration::from_secs(3);

/// How long a leader keeps its role without a response from a majority. Slow disks extend this
/// time.
pub(crate) const LEADER_QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for sending a small Raft snapshot to another node. Larger snapshots get more time.
pub(crate) const SNAPSHOT_SEND_TIMEOUT: Duration = Duration::from_secs(300);

/// Timeout for committing a change, including any leader changes.
pub(crate) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a leader to confirm its leadership with a quorum.
pub(crate) const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for the `describe` call, which queries another node about itself.
pub(crate) const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for all members to apply a change before a dependent change starts. It exceeds
/// [`DESCRIBE_TIMEOUT`], so that an unresponsive member is skipped instead of delaying the others.
pub(crate) const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum interval between updates of a node's view of the cluster.
pub(crate) const VIEW_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum number of concurrent TLS handshakes on the cluster port. At the limit, a new handshake
/// aborts the oldest. Legitimate nodes finish within a few round trips, so stalled connections
/// can't lock them out.
pub(crate) const CLUSTER_HANDSHAKES_MAX: usize = 128;

/// Maximum size of one message between nodes.
pub(crate) const CLUSTER_MESSAGE_BYTES_MAX: usize = 4 << 20;

/// Maximum HTTP/2 header list size for calls between nodes.
pub(crate) const CLUSTER_HEADER_LIST_BYTES_MAX: u32 = 16 << 10;

/// HTTP/2 per-stream flow-control window for calls between nodes. A ping may have to wait behind
/// this much data of a Raft snapshot. The window is small enough that a link of 5 Mbit/s sends it
/// within [`CLUSTER_PING_TIMEOUT`].
pub(crate) const CLUSTER_STREAM_WINDOW_BYTES: u32 = 512 << 10;

/// HTTP/2 per-connection flow-control window for calls between nodes.
pub(crate) const CLUSTER_CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

/// Timeout for connecting to another node, including the handshake. It is short so that, after a
/// partition, a new connection doesn't wait for a TCP retransmission timer that has backed off.
pub(crate) const CLUSTER_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between pings on a connection between nodes.
pub(crate) const CLUSTER_PING_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for the response to a ping, after which the connection is closed. This detects a peer
/// that has lost power or network without closing the connection.
pub(crate) const CLUSTER_PING_TIMEOUT: Duration = Duration::from_secs(2);

/// Initial pause before reconnecting to another node or retrying a Raft call. The pause doubles up
/// to [`CLUSTER_REDIAL_PAUSE_MAX`].
pub(crate) const CLUSTER_REDIAL_PAUSE_MIN: Duration = Duration::from_millis(20);

/// Maximum pause before reconnecting to another node. After a partition ends, the cluster may stay
/// without a leader for this much longer.
pub(crate) const CLUSTER_REDIAL_PAUSE_MAX: Duration = Duration::from_millis(500);

/// Maximum age of a connection between nodes, so that a connection doesn't outlive its certificates
/// for long.
pub(crate) const CLUSTER_CONNECTION_AGE_MAX: Duration = Duration::from_secs(2 * 24 * 3600);

/// Maximum number of Raft snapshots received at the same time: one from the leader and one from a
/// former leader.
pub(crate) const SNAPSHOTS_RECEIVED_MAX: usize = 2;

/// Upper bound on the timeout of a call between nodes, whatever the caller requests.
pub(crate) const CLUSTER_CALL_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Size of the chunks in which a Raft snapshot is sent.
pub(crate) const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;

/// Maximum number of members in a cluster, including learners.
pub(crate) const CLUSTER_NODES_MAX: usize = 64;
