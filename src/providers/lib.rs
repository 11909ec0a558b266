//! Keystores and unseal services of vendors, one module for each.
//!
//! A keystore, such as [`vault::VaultStore`], implements [`keswick_keystore::remote::RemoteStore`].
//! An unseal service implements [`keswick_keystore::wrapping::WrappingKey`]. Start with
//! [`fortanix`], which is the smallest.
//!
//! To add a keystore, give it a folder here, and test it with `keystore/testing/contract.rs`
//! against a fake in `test_services`. `keystore/remote/mod.rs` explains how to implement the trait.
//! Read its settings in `config/keystore`, open it in `node/keystore/open.rs`, and describe it in
//! `docs/deploy/keystores.md`.
//!
//! To add an unseal service, also extend `WrappingKeyConfig` in `config/keystore/mod.rs`, and
//! `wrapping_key` in `node/keystore/open.rs`.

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
