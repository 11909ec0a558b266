//! Limits and timeouts that several files of this crate use.

use std::time::Duration;

/// Maximum size of a request body. It equals the "1 MB" limit of MinIO KES.
pub(crate) const BODY_BYTES_MAX: usize = 1_000_000;

/// Maximum body size of a Vault transit request that encrypts or decrypts. It equals the default of
/// Vault.
pub(crate) const TRANSIT_BODY_BYTES_MAX: usize = 32 << 20;

/// Timeout for receiving a request head.
pub(crate) const REQUEST_HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for receiving a request body.
pub(crate) const REQUEST_BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a write may stall because the client doesn't read.
pub(crate) const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum number of concurrent requests on one HTTP/2 connection.
pub(crate) const H2_STREAMS_MAX: u32 = 250;
