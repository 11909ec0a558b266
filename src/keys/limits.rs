//! Limits and timeouts that several files of this crate use.

use std::time::Duration;

/// Maximum total size of the names in a list response. This is the official SDK's response limit,
/// minus space for the rest of the JSON.
pub(crate) const LIST_RESPONSE_BYTES_MAX: usize = (1 << 20) - 4096;

/// Maximum number of concurrent key loads into the cache.
pub(crate) const KEY_LOADS_MAX: usize = 4096;

/// Interval between status probes of the keystore.
pub(crate) const STORE_PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// Minimum interval between unscheduled keystore probes. One is triggered when a call's result
/// contradicts the known keystore status.
pub(crate) const STORE_REPROBE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// A version number that no key has. A cluster node that lacks a requested version catches up with
/// the leader and reads the key again, so requesting this one yields the latest state. Other
/// keystores have no versions, and ignore the number.
pub(crate) const NO_VERSION: u32 = u32::MAX;

/// Timeout for listing a remote keystore, which takes one request per page. Each request has its
/// own timeout, and the client waits only as long as the timeout of its route allows.
pub(crate) const REMOTE_LISTING_TIMEOUT: Duration = Duration::from_secs(120);
