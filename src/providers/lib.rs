//! Keystores and unseal services of vendors, one module for each.
//!
//! A keystore, such as [`vault::VaultStore`], implements [`keswick_keystore::remote::RemoteStore`].
//! An unseal service implements [`keswick_keystore::wrapping::WrappingKey`]. Start with
//! [`fortanix`], which is the smallest.

#[cfg(feature = "aws")]
pub mod aws;
pub mod azure;
#[cfg(test)]
mod common_tests;
#[cfg(test)]
pub(crate) mod compatibility_tests;
pub mod entrust;
pub mod fortanix;
#[cfg(feature = "gcp")]
pub mod gcp;
pub mod keysecure;
mod limits;
#[cfg(feature = "pkcs11")]
pub mod pkcs11;
pub mod rejected_credentials;
pub mod vault;
