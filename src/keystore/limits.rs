//! Limits and timeouts that several files of this crate use.

use std::time::Duration;

/// Maximum size of a stored value that a file keystore reads.
pub(crate) const STORED_VALUE_BYTES_MAX: usize = 1 << 20;

/// Maximum number of keys with unconfirmed changes that a live keystore migration tracks. Beyond
/// this, the migration compares all keys again.
pub(crate) const LIVE_UNCONFIRMED_KEYS_MAX: usize = 10_000;

/// Timeout for switching to the new keystore at the end of a live migration. Key changes are
/// blocked during the switch.
pub(crate) const LIVE_CUT_OVER_TIMEOUT: Duration = Duration::from_secs(10);
