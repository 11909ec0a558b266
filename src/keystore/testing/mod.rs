//! Keystores and suites for tests. Every keystore must pass [`contract`].

#![allow(
    missing_docs,
    clippy::expect_used,
    clippy::panic,
    clippy::new_without_default,
    reason = "all of this is test code"
)]

pub mod contract;
pub mod fault_checks;
pub mod fault_store;
pub mod memory;
pub mod memory_bucket;
