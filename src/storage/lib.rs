//! Persistent storage of a cluster node: the Raft log, the vote, the applied state and Raft
//! snapshots.
//!
//! A write is acknowledged only after an explicit fsync, so it survives a killed process and a
//! power loss. If the disk fails, the node stops. It rebuilds a corrupted database at its next
//! start if nothing is lost. Otherwise it refuses to start and tells the operator what to do: it
//! never continues without data that it has acknowledged.
//!
//! [`Storage::open`] returns the log store and the state store, which Raft owns, and a
//! [`StorageHandle`] for the rest of the server.
//!
//! The log, the vote and the state are in a database. Two kinds of files outside the database let a
//! start detect and repair lost data: the [witness file](crate::log::witness) and the
//! [log mirror](crate::log::mirror).
//!
//! Start with `disk.rs`, which decides when a write is acknowledged. A module uses only modules
//! that follow it in this table:
//!
//! | layer | modules |
//! |---|---|
//! | for the server | `open`, `renewal`, `handle` |
//! | for Raft | `stores` |
//! | stored content | `repair`, `clean_mark`, `raft_snapshot`, `state` |
//! | durable writes | `disk`, and `log`, whose mirror the disk thread keeps |
//! | files | `type_config`, `raft_snapshot_file`, `db`, `executor`, `error`, `dir` |
//! | basics | `types`, `raft_runtime`, `hooks`, `stats`, `growth`, `limits` |

mod clean_mark;
mod db;
mod dir;
mod disk;
mod error;
mod executor;
pub mod growth;
mod handle;
mod hooks;
mod limits;
mod log;
mod open;
mod raft_runtime;
mod raft_snapshot;
mod raft_snapshot_file;
mod renewal;
mod repair;
mod state;
mod stats;
mod stores;
#[cfg(any(test, feature = "test-util"))]
pub mod test_voter;
mod type_config;
mod types;

#[cfg(test)]
mod tests;

pub use clean_mark::OldRecordLocation;
pub use db::engine::{Database, Engine, EngineOpenFailure, Tree, TreeChange, TreeRange};
pub use dir::departure::Departure;
pub use dir::prepared_takeover::{ObjectionId, PreparedTakeover};
pub use dir::{DataDir, DirError, replace_file};
pub use error::{DbError, OpenError};
pub use executor::{BlockingJobs, DiskExecutor, DiskOperation, JobKind};
pub use handle::StorageHandle;
pub use hooks::{DiskFile, DiskHooks, NoopDiskHooks, Step};
pub use log::history::{Contradiction, EntryFingerprint, LogHistory};
pub use log::leaders::LeaderHistory;
pub use log::sizes::LogSizes;
pub use log::traced::TracedProposals;
pub use log::write_delay::WriteDelay;
pub use open::{DiskEnvironment, Storage};
pub use raft_snapshot_file::{RaftSnapshotFile, snapshot_name};
pub use renewal::{RenewalError, copies_kept_by_repairs};
pub use repair::working_copy::DataDirCopy;
pub use state::applied::AppliedState;
pub use state::table::largest_copy_bytes;
pub use stats::DiskStats;
pub use stores::log::LogStore;
pub use stores::log_reader::LogReader;
pub use stores::state::StateStore;
pub use type_config::{Entry, Snapshot, TypeConfig, proposals_of};
pub use types::{LOWEST_LOG_ID, new_log_id, next_index};
pub use types::{LeaderId, LogId, Member, NodeId, SnapshotMeta, StoredMembership, Vote};
