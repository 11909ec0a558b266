//! Limits and timeouts that several files of this crate use.

use std::time::Duration;

/// Timeout for exporting the remaining telemetry at shutdown.
pub(crate) const EXPORT_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
