//! The decisions behind the playbooks in `scripts/ansible`.
//!
//! A playbook reports the files of all hosts, and gets a [`plan`]. It then copies files and starts
//! services, one host at a time, and [`steps`] checks each result.
//!
//! A new decision belongs in `plan.rs` or in the file of its topic, with a row in the table tests.
//! A step that waits for the nodes belongs in `steps.rs`. [`services`] has the decisions for the
//! hosts of the backup job and of MinIO.

mod connections;
mod host;
pub mod nodes;
pub mod plan;
mod report;
mod restart;
pub mod restore;
mod root_keys;
pub mod services;
pub mod steps;
