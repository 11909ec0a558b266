//! The decisions behind the playbooks in `scripts/ansible`. Start with [`plan`].

mod connections;
mod host;
pub mod nodes;
pub mod plan;
pub mod restart;
pub mod root_keys;
