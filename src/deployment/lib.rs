//! The files from which a cluster is deployed, and the decisions about them.
//!
//! * [`directory`] reads and changes what `kes init` writes, and compares it with the cluster.
//! * [`init`] writes such a directory. [`add_node`], [`save_id`] and [`renew`] change it later.
//! * [`recovery`] saves the directory in the backup folder, for the recovery key.
//! * [`restore`] checks a kept copy of the directory against a snapshot.
//! * [`playbook`] plans what Ansible changes on each host, and checks the results.
//! * [`grant`] writes the credentials and settings of an application.
//!
//! This crate never prints or prompts. It returns its warnings, or passes them to the caller's list
//! or callback.

pub mod add_node;
pub mod api_key_file;
pub mod assignment;
pub mod directory;
pub mod environment_file;
mod error;
pub mod grant;
pub mod init;
mod notice;
pub mod playbook;
pub mod recovery;
pub mod renew;
pub mod restore;
pub mod save_id;
pub mod written_environment;

pub use error::DeploymentError;
