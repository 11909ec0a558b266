//! Outgoing HTTPS requests to other services: keystores, unseal services, buckets and issuers of
//! JWTs.
//!
//! Start with [`HttpClient`], which has the connections, limits, retries, hedges, failover and
//! circuit breaker of one service. All its requests go through `attempt.rs`. A [`Session`] keeps a
//! client logged in. The client of the KES API has its own rules for retries, and uses only
//! [`tls`], [`http_proxy`] and [`is_connection_expiry`].

mod addresses;
mod attempt;
mod circuit;
mod client;
mod connections;
mod error;
mod hedge;
pub mod http_proxy;
mod limits;
mod request;
mod response;
mod retry;
mod session;
#[cfg(test)]
mod tests;
pub mod tls;

pub use addresses::origin;
pub use attempt::{count_requests, is_connection_expiry};
pub use circuit::{CircuitPhase, CircuitView};
pub use client::{ClientSettings, HttpClient, Redirects};
pub use error::{Cause, RemoteError};
pub use limits::{CIRCUIT_FAILURES, REMOTE_REQUESTS_MAX};
pub use request::{Request, RetryPolicy, as_base64};
pub use response::{RemoteResponse, SecretText};
pub use retry::FailureScope;
pub use session::{
    Authenticator, IssuedToken, LogInFuture, LogOutFuture, Session, Token, TokenCheckFuture,
};
pub use tls::options::{Roots, SetUpError, TlsOptions};
