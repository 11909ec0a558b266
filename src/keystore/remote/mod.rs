//! What keystores on remote services share, on top of [`keswick_http_client`].
//!
//! To implement [`RemoteStore`]:
//!
//! * Use one `HttpClient` per service. It handles connections, TLS, limits, retries and failover,
//!   and has a circuit breaker. The keystore builds a `Request`, declares whether it may be retried
//!   (`RetryPolicy`), and gets a `RemoteResponse` with any status. It never sees a 429, a 5xx or a
//!   broken connection that a retry overcame.
//! * If the service needs a login, use a `Session` with an `Authenticator`.
//!   `session.call(|token| ...)` supplies a valid token, and logs in again once if the service
//!   rejects the token.
//! * Convert errors with [`IntoStoreError`] if there is no response, and with
//!   `RemoteResponse::refused` for an unexpected response. Neither ever reports "not found". Only
//!   the keystore itself may do so, and only for the exact response that means it.
//! * For `create`, use `RetryPolicy::Always` only if the service refuses names that already exist.
//!   A retry may then collide with the first attempt, which [`resolve_uncertain_create`] resolves
//!   by reading the key back. A service that overwrites existing entries has no atomic create, but
//!   [`NameLocks`] at least prevents races within this process.
//! * For `names`, use [`all_pages`] if the service paginates.
//! * In tests, use `FakeServer` of `keswick_test_services` to simulate the service and its faults.

mod create;
mod deleted_names;
mod error;
mod pages;
mod store;

pub use create::{NameLocks, resolve_uncertain_create};
pub use deleted_names::{RecentlyDeletedNames, WasDeleted};
pub use error::IntoStoreError;
pub use pages::{all_pages, has_enough_names, process_names};
pub use store::RemoteStore;
