//! Shared HTTP client, sessions and failure handling for keystores on remote services.
//!
//! To implement [`RemoteStore`]:
//!
//! * Use one [`HttpClient`] per service. It handles connections, TLS, limits, retries and failover, and has a circuit
//!   breaker. The keystore builds a [`Request`], declares whether it may be retried ([`RetryPolicy`]), and
//!   gets a [`RemoteResponse`] with any status. It never sees a 429, a 5xx or a broken connection that a retry overcame.
//! * If the service needs a login, use a [`Session`] with a [`Authenticator`]. `session.call(|token| ...)` supplies a valid
//!   token, and logs in again once if the service rejects the token.
//! * Convert errors with [`RemoteError::into_store`] if there is no response, and with [`RemoteResponse::refused`] for an
//!   unexpected response. Neither ever reports *not found*. Only the keystore itself may do so, and only for the exact
//!   response that means it.
//! * For `create`, use [`RetryPolicy::Always`] only if the service refuses names that already exist. A retry may then
//!   collide with the first attempt, which [`resolve_uncertain_create`] resolves by reading the key back. A service that
//!   overwrites existing entries has no atomic create, but [`NameLocks`] at least prevents races within this process.
//! * For `names`, use [`all_pages`] if the service paginates.
//! * In tests, use `FakeServer` of `keswick_test_services` to simulate the service and its faults.
//!
//! All requests go through `HttpClient::attempt`, so put logic for every request there.

mod addresses;
mod attempt;
mod circuit;
mod client;
mod connections;
mod create;
mod deleted_names;
mod error;
mod pages;
mod request;
mod response;
mod retry;
mod session;
mod store;
#[cfg(test)]
mod tests;
mod tls;

pub use circuit::CircuitPhase;
pub use circuit::CircuitView;
pub use client::{ClientSettings, HttpClient, Redirects};
pub use create::{NameLocks, resolve_uncertain_create};
pub use deleted_names::{RecentlyDeletedNames, WasDeleted};
pub use error::RemoteError;
pub use pages::{all_pages, has_enough_names};
pub use request::{Request, RetryPolicy, as_base64};
pub use response::{RemoteResponse, SecretText};
pub use retry::FailureScope;
pub use session::{
    Authenticator, IssuedToken, LogInFuture, LogOutFuture, Session, Token, TokenCheckFuture,
};
pub use store::RemoteStore;
pub use tls::{Roots, SetUpError, TlsOptions};
