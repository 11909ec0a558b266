//! The decisions behind the playbooks in `scripts/ansible`.
//!
//! A playbook reports the files of all hosts, and gets a [`plan`]. It then copies files and starts
//! services, one host at a time, and [`steps`] checks each result.

mod connections;
mod host;
pub mod nodes;
pub mod plan;
mod restart;
pub mod restore;
mod root_keys;
pub mod steps;
