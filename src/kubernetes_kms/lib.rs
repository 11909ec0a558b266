//! Kubernetes KMS v2 provider. The Kubernetes API server calls it over a Unix socket to encrypt and
//! decrypt the data keys of its Secrets. The provider forwards these calls to a KES server or
//! cluster.
//!
//! Start with [`Provider`].

mod authority_filter;
mod provider;
mod service;
mod socket;

pub use provider::Provider;
pub use service::serve;
pub use socket::{Socket, SocketAccess};

/// Generated messages and service of `proto/kubernetes/kms/v2`.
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
