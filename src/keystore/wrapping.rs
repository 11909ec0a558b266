//! Trait for keys that are held by an external service and wrap (encrypt) this server's secrets.
//! Only that service can unwrap the secrets.

use http::HeaderName;
use keswick_base::secret::SecretBytes;
use keswick_base::tasks::published::Published;
use keswick_crypto::at_rest::RootKeyId;
use keswick_http_client::{RemoteError, RemoteResponse, Request};
use keswick_wire::cluster::REQUIRED_ROOT_KEYS_HEADER;

use crate::StoreFuture;

/// Maximum number of root key IDs that are taken from an unseal service's list of the root keys
/// that it needs.
const REQUIRED_ROOT_KEYS_MAX: usize = 32;

/// A wrapping key that never leaves its service.
///
/// Errors have the same meaning as for keystores: "unreachable", "unavailable" and "overloaded" are
/// transient, and all others are reported to the operator.
pub trait WrappingKey: Send + Sync {
    /// Encrypts `secret`, which must be short.
    fn wrap<'a>(&'a self, secret: &'a [u8]) -> StoreFuture<'a, Vec<u8>>;

    /// Decrypts a result of [`Self::wrap`].
    fn unwrap<'a>(&'a self, wrapped: &'a [u8]) -> StoreFuture<'a, SecretBytes>;

    /// Returns the IDs of the root keys that the service needs in order to start, as reported by
    /// the last successful [`Self::unwrap`]. Empty unless the service is a Keswick cluster.
    fn required_root_keys(&self) -> Vec<RootKeyId> {
        Vec::new()
    }

    /// Logs out of the service, if there is a session.
    fn close(&self) -> StoreFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}

/// The root keys that a service has last reported in [`REQUIRED_ROOT_KEYS_HEADER`].
pub struct RequiredRootKeys(Published<Vec<RootKeyId>>);

impl Default for RequiredRootKeys {
    fn default() -> Self {
        Self(Published::new(Vec::new()))
    }
}

impl RequiredRootKeys {
    /// Adds the header that requests the root keys to `request`. Other services than Keswick ignore
    /// it.
    pub fn add_query_header(request: Request) -> Result<Request, RemoteError> {
        request.header(HeaderName::from_static(REQUIRED_ROOT_KEYS_HEADER), "?")
    }

    /// Remembers the root keys that `response` reports.
    pub fn record(&self, response: &RemoteResponse) {
        let ids = response
            .headers
            .get(REQUIRED_ROOT_KEYS_HEADER)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
            .split(',')
            .filter_map(|text| u64::from_str_radix(text.trim(), 16).ok())
            .map(|number| RootKeyId(number.to_be_bytes()))
            .take(REQUIRED_ROOT_KEYS_MAX)
            .collect();
        self.0.publish(ids);
    }

    /// Returns the IDs from the last response.
    pub fn ids(&self) -> Vec<RootKeyId> {
        (**self.0.load()).clone()
    }
}
