//! `kes diagnose --store`: checks whether the objects of an object store, such as MinIO, are
//! encrypted and readable.
//!
//! [`StoreCheck::run`] goes through these steps:
//!
//! 1. `target` finds the store's address and credentials.
//! 2. `settings` reads the store's key server, bucket rules and log.
//! 3. `keys` and `former_keys` look up the store's keys in the cluster. These include its former
//!    [default keys](keswick_application_rights::default_keys::DefaultKeys).
//! 4. `scan` reads a sample of the objects, or all of them. With `--resume`, `journal` records the
//!    progress.
//! 5. With `--add-rules`, `new_rules` sets the missing encryption rules.
//! 6. `findings` evaluates the resulting `report`, and gives each part of the `checklist` a result.
//!
//! The requests to the store are in `inspection`. This crate never prints or prompts.

#![cfg(feature = "aws")]

mod bucket_findings;
mod check;
mod checklist;
mod counts;
mod error;
mod findings;
mod first_use;
mod former_keys;
mod inspection;
mod journal;
mod key_findings;
mod keys;
mod log;
mod mc;
mod new_rules;
mod options;
mod outages;
mod problem_file;
mod report;
mod result;
mod scan;
mod settings;
mod target;

pub use check::StoreCheck;
pub use error::CheckError;
pub use options::{Options, RuleKind};
pub use result::CheckResult;
