//! Keswick: a clustered key management server that speaks the KES API.
//!
//! This crate builds the program `kes` from the other crates of the workspace: `config` reads the configuration file,
//! `node` starts a server, and `cli` is the command line. Start with `src/docs/architecture.md`, then read [`run`].

mod cli;
#[cfg_attr(
    not(all(feature = "aws", feature = "gcp", feature = "pkcs11")),
    expect(
        dead_code,
        reason = "the settings of a disabled service are parsed, but never used"
    )
)]
mod config;
mod node;

pub use cli::run;
