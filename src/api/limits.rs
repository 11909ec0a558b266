//! Limits and timeouts that several files of this crate use.

use std::time::Duration;

/// Maximum size of a request body. It equals the "1 MB" limit of MinIO KES.
pub(crate) const BODY_BYTES_MAX: usize = 1_000_000;

/// Maximum body size of a request that decrypts, rewraps or verifies. It has space for the result
/// of any request within [`BODY_BYTES_MAX`], also if the client's JSON escapes `+` and `/`.
pub(crate) const DECRYPT_BODY_BYTES_MAX: usize = 2 * BODY_BYTES_MAX;

/// Maximum body size of a Vault transit request that encrypts or signs. It equals the default of
/// Vault.
pub(crate) const TRANSIT_BODY_BYTES_MAX: usize = 32 << 20;

/// Maximum body size of a Vault transit request that decrypts, rewraps or verifies.
///
/// Escaping `+` and `/` adds 16% to random base64. The ciphertexts of the largest batch then need
/// 39.9 MB, and its inputs with 1,000 ML-DSA signatures 40.8 MB. A much larger body would not fit
/// into the memory for requests.
pub(crate) const TRANSIT_DECRYPT_BODY_BYTES_MAX: usize = 41_000_000;

/// Timeout for receiving a request head.
pub(crate) const REQUEST_HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for receiving a request body.
pub(crate) const REQUEST_BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a write may stall because the client doesn't read.
pub(crate) const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum number of concurrent requests on one HTTP/2 connection.
pub(crate) const H2_STREAMS_MAX: u32 = 250;
