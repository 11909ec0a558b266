//! Accepts connections, terminates TLS and identifies the client. Passes requests to the API and
//! sends back its responses, over HTTP/1.1 (actix-web) and HTTP/2 (h2).
//!
//! This module must never decide what a client may do. An identity may only come from the
//! end-entity certificate whose key the client has proven to hold or, in APIs with tokens, from a
//! token that is the key itself.

pub mod actor;
mod body;
pub mod certificate_expiry;
mod connection;
mod connection_memory;
mod date;
mod eviction;
mod handshake_log;
mod head_timeout;
mod http1;
mod http2;
mod limits;
pub mod listener;
mod memory;
pub mod messages;
mod plain_http;
mod proxy;
mod read_ahead;
mod request_handler;
mod stream;
#[cfg(test)]
mod tests;
pub mod tls;
