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
pub(crate) mod open_keystore;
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

pub(crate) use check::check;
pub(crate) use dev::{DevCredentials, local_addresses};
pub(crate) use error::NodeError;
pub(crate) use hardening::{EnabledProtections, harden};
pub(crate) use listen::{DEFAULT_ADDRESS, listen_address};
pub(crate) use logs::Telemetry;
pub(crate) use prepare::{AppliedSettings, PreparedConfig};
pub(crate) use recover::{RecoveryMode, RecoveryPreview, recover};
pub(crate) use root_keys::{RootKeySelection, read_root_key_file, wrap_root_keys};
pub(crate) use run::{FatalFailure, Node};
pub(crate) use runtime::run_system;
pub(crate) use snapshot_file::{configured_root_keys, open_snapshot_file};
