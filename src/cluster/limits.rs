//! Limits and timeouts that several files of this crate use.

use std::time::Duration;

/// Number of records that a root key rotation re-encrypts per batch.
pub(crate) const RESEAL_BATCH: usize = 64;

/// How long a claim allows its holder to change the external keystore. The lease starts when the
/// [claim](keswick_state_machine::ClaimRecord) is requested. After it expires, the holder starts no
/// keystore calls and ignores late responses.
pub(crate) const CLAIM_LEASE: Duration = Duration::from_secs(4);

/// How long a claim must keep the same holder before another node takes it over. It exceeds
/// `CLAIM_LEASE` to allow for clock drift and for keystore calls that are still running.
pub(crate) const CLAIM_TAKEOVER_AFTER: Duration = Duration::from_secs(8);
