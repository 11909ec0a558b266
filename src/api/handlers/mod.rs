//! The handlers of the KES API, one file for each group of routes.

pub(crate) mod audit_search;
pub(crate) mod aws_secrets;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod dotted_names;
pub(crate) mod identity;
pub(crate) mod key;
pub(crate) mod lifecycle;
pub(crate) mod log;
pub(crate) mod log_level;
pub(crate) mod policy;
pub(crate) mod reload;
pub(crate) mod secrets;
pub(crate) mod signing;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod unseal;
pub(crate) mod vault_keys;
