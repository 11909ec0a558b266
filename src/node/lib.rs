//! Builds a node from its configuration, layer by layer, reloads it, and shuts it down.
//!
//! Start with [`PreparedConfig`], which checks and loads all sections of the configuration, and
//! [`Node`], which starts and reloads them in order. `offline` has the commands that work on the
//! files of a stopped node.
//!
//! A module uses only modules of its own layer or of a lower one, and never in a cycle:
//!
//! | layer | modules |
//! |---|---|
//! | a whole node | `run`, `offline`, `startup` |
//! | where the keys are | `key_location`, `member_history`, `cluster`, `secrets`, `keystore` |
//! | single parts | `audit_log`, `https_server`, `policies`, `routes`, `tls` and all others |
//! | helpers | `waiting`, `writable`, `former_directory`, `actor_reply`, `error` |

mod actor_reply;
mod allocator;
mod audit_log;
mod audited_run;
mod cluster;
mod config_summary;
mod dev;
mod error;
mod export;
mod folder_check;
pub mod former_directory;
mod https_server;
mod key_location;
pub mod keystore;
mod listen;
mod logins;
mod logs;
mod member_history;
mod offline;
mod policies;
mod pulse;
mod resources;
mod routes;
mod run;
mod runtime;
mod secrets;
mod startup;
mod tls;
mod waiting;
mod writable;

pub use allocator::Allocator;
pub use dev::{DevCredentials, local_addresses};
pub use error::NodeError;
#[cfg(debug_assertions)]
pub use keswick_raft::plant_election_panic;
pub use listen::{DEFAULT_ADDRESS, listen_address};
pub use logs::Telemetry;
pub use offline::check::check;
pub use offline::data_directory;
pub use offline::kept_config::KeptConfig;
pub use offline::recover::{RecoveryMode, RecoveryPreview, recover};
pub use offline::root_keys::{OpenedRootKey, RootKeySettings};
pub use offline::snapshot_file::{open_snapshot, open_snapshot_file};
pub use run::{AppliedReload, FatalFailure, Node, ReloadOutcome};
pub use runtime::run_system;
pub use secrets::hardening::{EnabledProtections, harden};
pub use secrets::protection::{KeyProtection, service_list};
pub use secrets::root_key_file::RootKeyFile;
pub use startup::prepare::PreparedConfig;
