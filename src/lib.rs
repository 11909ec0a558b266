//! Keswick: a clustered key management server that speaks the KES API.
//!
//! The modules form layers: each imports only from modules declared before it. `scripts/tidy.rs` enforces this.

#![warn(missing_docs)]

pub mod base;

pub mod crypto;
pub mod telemetry;
pub mod wire;

pub mod audit;
pub mod authz;
pub mod client;
pub mod machine;

pub mod access;
pub mod keystore;
pub mod kubernetes_kms;
pub mod storage;

pub mod migration;
pub mod raft;

pub mod cluster;

pub mod gateway;

pub mod cache;

pub mod keys;

pub mod api;

pub mod ingress;

pub mod config;

pub mod node;

pub mod cli;

pub mod docs;
