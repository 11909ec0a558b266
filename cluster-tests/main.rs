//! Black-box tests of the whole product: they start the `kes` binary, talk to it over real TLS sockets and kill it. The
//! assertions come from the documented contract and from the exchanges recorded in `data/`. They must not use the crate
//! itself, which `scripts/tidy` enforces; only `access_matrix` and `references` read its route tables. The folders
//! `fuzz` and `simulation` are separate test programs.
//!
//! Tests start in alphabetical order. Modules with long tests should sort early, so that they overlap with the other
//! tests.

#![expect(
    clippy::expect_used,
    clippy::panic,
    reason = "all of this is test code; clippy only knows functions marked as tests"
)]
#![expect(
    clippy::print_stderr,
    reason = "measurements are reported, and shown by the test runner on failure"
)]

mod apis;
mod commands;
mod consensus;
mod durability;
mod edge;
mod external_stores;
mod faults;
mod harness;
mod keys;
mod keystores;
mod kv;
mod logins;
mod manual;
mod monitoring;
mod procedures;
mod references;
mod root_keys;
mod security;
mod server;
mod signing;
mod transcripts;
mod vault_import;
