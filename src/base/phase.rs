//! A node's readiness to serve requests. It appears in status responses and metrics, and is shared
//! with other nodes.

/// Whether a node can currently serve requests, and if not, why.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Phase {
    /// The node serves keys.
    Ready,
    /// The node is shutting down.
    Draining,
    /// The node has not joined a cluster yet, or has not seen a quorum since it started.
    #[default]
    Starting,
    /// A snapshot file is being restored.
    Restoring,
    /// The cluster uses features that this node's release doesn't support.
    Outdated,
    /// The cluster's data is from an old release, and not all members have been upgraded yet.
    Upgrading,
    /// A disaster recovery rebuilt the cluster without this node.
    Excluded,
    /// This node was removed from the cluster.
    Removed,
    /// This node is a *sealed node*: it lacks one of the cluster's root keys, or has the wrong key.
    Sealed,
    /// The node can't reach a quorum. It still serves the keys that it has.
    NoQuorum,
    /// The node has been without a quorum for too long and no longer serves cached keys.
    Stale,
    /// The node has been without a quorum for too long, and only decrypts
    /// (`cluster.without_quorum`).
    DecryptOnly,
    /// The disk has no space for changes.
    DiskFull,
    /// The data directory was deleted or moved. The node still serves the keys that it has.
    DirectoryLost,
    /// A write to the disk hangs. The node still serves the keys that it has.
    DiskHung,
    /// Audit records are required, but the audit log can't be written.
    Unrecorded,
    /// The keystore cannot be reached.
    StoreUnreachable,
    /// The keystore is reachable, but reports that it is unavailable or returns errors.
    StoreUnavailable,
    /// The keystore can't be probed because too many calls are in flight.
    Overloaded,
}

impl Phase {
    /// All phases.
    pub const ALL: [Self; 19] = [
        Self::Ready,
        Self::Draining,
        Self::Starting,
        Self::Restoring,
        Self::Outdated,
        Self::Upgrading,
        Self::Excluded,
        Self::Removed,
        Self::Sealed,
        Self::NoQuorum,
        Self::Stale,
        Self::DecryptOnly,
        Self::DiskFull,
        Self::DirectoryLost,
        Self::DiskHung,
        Self::Unrecorded,
        Self::StoreUnreachable,
        Self::StoreUnavailable,
        Self::Overloaded,
    ];

    /// Returns the phase called `name`, or `None` if this release has no such phase.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|phase| phase.as_str() == name)
    }

    /// Returns the name of the phase in responses and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Draining => "draining",
            Self::Starting => "starting",
            Self::Restoring => "restoring",
            Self::Outdated => "outdated",
            Self::Upgrading => "upgrading",
            Self::Excluded => "excluded",
            Self::Removed => "removed",
            Self::Sealed => "sealed",
            Self::NoQuorum => "no quorum",
            Self::Stale => "stale",
            Self::DecryptOnly => "decrypt only",
            Self::DiskFull => "disk full",
            Self::DirectoryLost => "directory lost",
            Self::DiskHung => "disk not responding",
            Self::Unrecorded => "audit log not writable",
            Self::StoreUnreachable => "keystore unreachable",
            Self::StoreUnavailable => "keystore unavailable",
            Self::Overloaded => "overloaded",
        }
    }
}
