//! Trait for keys that are held by an external service and wrap (encrypt) this server's secrets. Only that service can
//! unwrap the secrets.

use super::StoreFuture;
use crate::base::secret::SecretBytes;

/// A wrapping key that never leaves its service.
///
/// Errors have the same meaning as for keystores: *unreachable*, *unavailable* and *overloaded* are transient, and all
/// others are reported to the operator.
pub trait WrappingKey: Send + Sync {
    /// Encrypts `secret`, which must be short.
    fn wrap<'a>(&'a self, secret: &'a [u8]) -> StoreFuture<'a, Vec<u8>>;

    /// Decrypts a result of [`Self::wrap`].
    fn unwrap<'a>(&'a self, wrapped: &'a [u8]) -> StoreFuture<'a, SecretBytes>;

    /// Logs out of the service, if there is a session.
    fn close(&self) -> StoreFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}
