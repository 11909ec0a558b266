//! Certificates and private keys for TLS.

pub mod authority;
pub mod certificate;
pub mod certificate_key;
pub mod chain;
pub mod error_text;
pub mod expiry;
pub mod parsed_chain;
pub mod pem;
pub mod server_verifier;
pub mod signatures;
pub mod system_roots;
pub mod unsupported;
