//! Limits and timeouts that several files of this crate use.

use std::time::Duration;

/// Maximum size of the audit records that one thread may buffer. In required mode, new requests are
/// rejected at half of this size, which leaves space for requests in flight.
pub(crate) const AUDIT_BUFFER_BYTES_MAX: usize = 16 << 20;

/// Threshold for a thread's audit buffer, in bytes. Beyond it, responses wait until their audit
/// record is written.
pub(crate) const AUDIT_UNAWAITED_BYTES_MAX: usize = 512 << 10;

/// Timeout for writing a record to the audit log.
pub(crate) const AUDIT_WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Approximate maximum size of the audit log lines that are queued for the syslog server.
pub(crate) const AUDIT_SYSLOG_BYTES: usize = 16 << 20;
