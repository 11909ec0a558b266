//! Builds a node from its configuration, layer by layer, reloads it, and shuts it down.
//!
//! Each configuration section is handled by one file in this folder. `prepare` reads all sections, and `run` starts and
//! reloads them in order.

mod actor_reply;
mod audit_log;
mod cluster;
mod config_summary;
mod dev;
mod error;
mod export;
pub(crate) mod keystore;
mod listen;
mod logins;
mod logs;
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

pub(crate) use self::startup::former_directory;
pub(crate) use dev::{DevCredentials, local_addresses};
pub(crate) use error::NodeError;
pub(crate) use listen::{DEFAULT_ADDRESS, listen_address};
pub(crate) use logs::Telemetry;
pub(crate) use offline::check::check;
pub(crate) use offline::recover::{RecoveryMode, RecoveryPreview, recover};
pub(crate) use offline::root_keys::{OpenedRootKey, RootKeySettings};
pub(crate) use offline::snapshot_file::{open_snapshot, open_snapshot_file};
pub(crate) use run::{AppliedReload, FatalFailure, Node};
pub(crate) use runtime::run_system;
pub(crate) use secrets::hardening::{EnabledProtections, harden};
pub(crate) use secrets::protection::{KeyProtection, service_list};
pub(crate) use secrets::root_key_file::RootKeyFile;
pub(crate) use startup::prepare::PreparedConfig;
