//! The folder into which `kes backup` copies the scheduled snapshots of a cluster.
//!
//! * [`folder`] defines the names of the files, and chooses the snapshot for a restore.
//! * [`job`] fetches the snapshots that the folder lacks, and [`prune`] deletes old copies.
//! * [`index`] and [`names`] record what the snapshots themselves leave out.
//! * [`directory_file`] checks the encrypted copies of the operator's `kes-cluster`.
//!
//! This crate never prints. It reports each [`Event`], or adds its warnings to the caller's list.

mod copies;
mod copy;
pub mod digest;
pub mod directory_file;
mod error;
mod event;
pub mod folder;
pub mod index;
pub mod job;
pub mod metric;
pub mod names;
pub mod prune;

pub use error::BackupError;
pub use event::{Event, Report};
