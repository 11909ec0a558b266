//! Test harness: processes, certificates, raw clients and waiting with timeouts.

pub(crate) mod access;
pub(crate) mod certs;
pub(crate) mod clients;
pub(crate) mod cluster;
pub(crate) mod cluster_limit;
pub(crate) mod documented;
pub(crate) mod files;
pub(crate) mod history;
pub(crate) mod http;
pub(crate) mod http_access;
pub(crate) mod isolation;
#[expect(dead_code, reason = "the simulation uses more of it")]
pub(crate) mod key_group;
#[expect(dead_code, reason = "the unit tests use more of it")]
#[path = "../../src/cluster/in_memory/tests/model.rs"]
pub(crate) mod key_model;
pub(crate) mod machine;
pub(crate) mod policy_register;
pub(crate) mod prerequisite;
pub(crate) mod pty;
pub(crate) mod rng;
pub(crate) mod seed;
pub(crate) mod server;
pub(crate) mod services;
pub(crate) mod single_node;
pub(crate) mod workload;

pub(crate) use keswick_test_services::{ports, wait};
