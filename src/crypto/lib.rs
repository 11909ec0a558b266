//! Cryptography as synchronous functions over bytes, and the handling of certificates ([`tls`]).
//!
//! The only I/O is access to the system's random number generator and to certificate files. This
//! crate never logs, and its errors contain no secrets.
//!
//! The main types are [`versioned_key::VersionedKey`], [`api_key::ApiKey`] and
//! [`at_rest::RootKey`]. Start with [`cipher`], which defines the format of ciphertexts.

pub mod any_key;
pub mod api_key;
pub mod at_rest;
pub mod aws_secret_record;
pub mod child_token;
pub mod cipher;
mod der;
pub mod hash;
pub mod hmac;
mod json;
pub mod key_version;
mod legacy;
pub mod random;
mod secret_sharing;
pub mod secret_value;
pub mod signature;
pub mod signing;
pub mod signing_secret;
#[cfg(test)]
mod test_vectors;
pub mod tls;
pub mod vault;
pub mod version_mark;
pub mod versioned_key;
