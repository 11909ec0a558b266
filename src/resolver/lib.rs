//! Looks up host names for all outgoing connections, with the system's resolver.
//!
//! A name server that doesn't respond delays each lookup by 5 s, which is longer than most
//! connection timeouts. Each lookup therefore runs to its end on its own thread. While a later
//! lookup is slow or fails, TLS connections use the last known addresses. Each new connection still
//! starts a lookup, so that a host that has moved is found immediately. Start with [`Resolver`].

mod connect;
mod error;
mod http;
mod name;
mod resolver;
#[cfg(test)]
mod tests;

pub use error::LookupError;
pub use http::HttpResolver;
pub use name::Security;
pub use resolver::{Resolver, split_address};
