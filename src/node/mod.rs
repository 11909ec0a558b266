//! Builds a node from its configuration, layer by layer, reloads it, and shuts it down.
//!
//! Each configuration section is handled by one file in this folder. `prepare` reads all sections, and `run` starts and
//! reloads them in order.

mod actor_reply;
mod audit_log;
mod check;
mod cluster;
mod config_summary;
mod dev;
mod error;
mod export;
mod former_directory;
mod hardening;
mod inaccessible_files;
mod join_secrets;
mod keystore;
mod level_age;
mod listen;
mod logs;
mod migration;
mod node_key;
pub mod open_keystore;
mod policies;
mod prepare;
mod pulse;
mod recover;
mod restart_check;
mod restarts;
mod root_keys;
mod routes;
mod run;
mod runtime;
mod snapshot_file;
mod startup_server;
mod tls;
mod unseal;
mod waiting;
mod writable;

pub use check::check;
pub use dev::{DevCredentials, local_addresses};
pub use error::NodeError;
pub use hardening::{EnabledProtections, harden};
pub use listen::{DEFAULT_ADDRESS, listen_address};
pub use logs::Telemetry;
pub use prepare::{AppliedSettings, PreparedConfig};
pub use recover::{RecoveryMode, RecoveryPreview, recover};
pub use root_keys::{RootKeySelection, read_root_key_file, wrap_root_keys};
pub use run::{FatalFailure, Node};
pub use runtime::run_system;
pub use snapshot_file::{configured_root_keys, open_snapshot_file};
