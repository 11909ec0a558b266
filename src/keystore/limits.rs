//! Limits and timeouts that several files of this crate use.

use std::time::Duration;

/// Maximum size of a stored value that a file keystore reads.
pub(crate) const STORED_VALUE_BYTES_MAX: usize = 1 << 20;

/// Maximum number of attempts per request to an external keystore, including the first. A keystore with more addresses
/// gets more attempts.
pub(crate) const REMOTE_ATTEMPTS_MAX: usize = 3;

/// Maximum number of concurrent requests to one external keystore. Further requests wait until their timeout.
pub(crate) const REMOTE_REQUESTS_MAX: usize = 64;

/// Number of consecutive failed requests after which the circuit breaker of an external keystore opens.
pub(crate) const CIRCUIT_FAILURES: u32 = 5;

/// Maximum time for which an external keystore's circuit breaker stays open. Noticing that the keystore has recovered
/// can take this much longer.
pub(crate) const CIRCUIT_PAUSE_MAX: Duration = Duration::from_secs(2);

/// Maximum number of files that are sampled when a key directory is opened, for example to check whether any key can be
/// decrypted.
pub(crate) const KEY_FILES_TRIED_MAX: usize = 256;

/// Maximum number of keys with unconfirmed changes that a live keystore migration tracks. Beyond this, the migration
/// compares all keys again.
pub(crate) const LIVE_UNCONFIRMED_KEYS_MAX: usize = 10_000;

/// Timeout for switching to the new keystore at the end of a live migration. Key changes are blocked during the switch.
pub(crate) const LIVE_CUT_OVER_TIMEOUT: Duration = Duration::from_secs(10);
