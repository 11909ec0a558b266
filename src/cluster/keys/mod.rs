//! The keys that the cluster stores itself. Start with [`keystore`].

pub(crate) mod added_versions;
pub(crate) mod attributes;
pub(crate) mod changes;
mod create;
mod erasure;
mod essential;
pub(crate) mod import;
pub(crate) mod keystore;
pub(crate) mod limit;
pub(crate) mod maintenance;
pub(crate) mod memory;
mod purge;
mod read;
pub(crate) mod removed_keys;
mod rotation;
mod signing;
pub(crate) mod versions;
