//! A KMS provider for Kubernetes: on a Unix socket, an API server has it encrypt the keys with which it encrypts Secrets. A KES
//! server or a cluster of them does the work.

mod provider;
mod service;
mod socket;

pub use provider::Provider;
pub use service::serve;
pub use socket::{Socket, SocketError};

/// The messages and the service of `proto/kubernetes/kms/v2`.
#[allow(
    unreachable_pub,
    missing_docs,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    clippy::restriction,
    reason = "generated code"
)]
mod proto {
    include!("../../proto/generated/v2.rs");
}
