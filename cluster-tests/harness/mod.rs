//! Test harness: processes, certificates, raw clients and waiting with timeouts.

pub(crate) mod access;
pub(crate) mod api_settings;
pub(crate) mod audit_log;
pub(crate) mod canary;
pub(crate) mod certs;
pub(crate) mod clients;
pub(crate) mod cluster;
pub(crate) mod cluster_limit;
pub(crate) mod cluster_setups;
pub(crate) mod diagnose;
pub(crate) mod documented;
pub(crate) mod edge;
pub(crate) mod files;
pub(crate) mod history;
pub(crate) mod http;
pub(crate) mod http_access;
pub(crate) mod isolation;
pub(crate) mod json;
#[expect(dead_code, reason = "the simulation uses more of it")]
pub(crate) mod key_group;
#[expect(dead_code, reason = "the unit tests use more of it")]
#[path = "../../src/cluster/in_memory/tests/model.rs"]
pub(crate) mod key_model;
pub(crate) mod machine;
pub(crate) mod migration;
pub(crate) mod output;
pub(crate) mod policy_register;
pub(crate) mod prerequisite;
pub(crate) mod pty;
pub(crate) mod reload;
pub(crate) mod rng;
pub(crate) mod root_keys;
pub(crate) mod seed;
pub(crate) mod server;
pub(crate) mod services;
pub(crate) mod single_node;
pub(crate) mod startup;
pub(crate) mod stored_secrets;
pub(crate) mod workload;

pub(crate) use keswick_test_services::{ports, wait};
