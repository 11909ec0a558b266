//! In-memory cache of decrypted keys.
//!
//! [`KeyCache`] is the handle for other modules. A cache hit takes no lock and sends no message. An
//! actor runs the expiry timers, and hits and loads keep working if it stops.

pub mod actor;
mod counter;
mod entry;
mod handle;
mod in_flight;
mod map;
pub mod messages;
mod sweep;

use std::time::Duration;

pub use entry::CachedKey;
pub use handle::{KeyCache, LoadError};

/// When keys are evicted from the cache. Zero disables a timer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ExpirySettings {
    /// Interval at which all keys are evicted.
    pub any: Duration,
    /// Maximum time for which an unused key stays cached. It stays for at least half of this time.
    pub unused: Duration,
    /// How long keys are kept while the keystore is offline. If nonzero, this timer replaces the
    /// other two during an outage. It starts with the outage and evicts all keys each time it
    /// fires.
    pub offline: Duration,
}
