//! Tests of the command line.

pub(crate) mod access;
mod audit_search;
pub(crate) mod certificates;
mod changed_access;
mod default_key;
mod encrypted_files;
mod everyday_jobs;
pub(crate) mod first_steps;
pub(crate) mod growth;
pub(crate) mod http_proxy;
pub(crate) mod input_and_output;
pub(crate) mod migrate_command;
mod new_cluster;
pub(crate) mod quickstart;
mod sidecar;
mod silent_node;
mod snapshots;
