//! Limits and timeouts that several files of this crate use.

/// Maximum number of policies in a cluster.
pub(crate) const CLUSTER_POLICIES_MAX: usize = 10_000;

/// Maximum number of identities that can have a policy assigned in a cluster.
pub(crate) const CLUSTER_IDENTITIES_MAX: usize = 100_000;

/// Maximum number of [claims](crate::ClaimRecord) in a cluster. Each key creation or deletion in an
/// external keystore holds one claim.
pub(crate) const CLUSTER_CLAIMS_MAX: usize = 10_000;

/// Maximum number of removed (deleted but restorable) keys in a cluster. They are all kept in
/// memory.
pub(crate) const CLUSTER_REMOVED_MAX: usize = 1_000_000;

/// Maximum size of an encoded database record. The database would put larger values into separate
/// files, which it neither syncs nor removes.
pub(crate) const RECORD_BYTES_MAX: usize = 16 << 10;
