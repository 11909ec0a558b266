//! Test harness: processes, certificates, raw clients and waiting with timeouts.

pub(crate) mod clients;
pub(crate) mod cluster;
pub(crate) mod command;
pub(crate) mod http;
pub(crate) mod inspection;
pub(crate) mod machine;
pub(crate) mod migration;
pub(crate) mod models;
pub(crate) mod random;
pub(crate) mod server;
pub(crate) mod services;
pub(crate) mod workload;

pub(crate) use keswick_test_services::{ports, wait};
