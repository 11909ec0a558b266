//! Reads and searches what servers have written.

pub(crate) mod audit_log;
pub(crate) mod canary;
pub(crate) mod files;
pub(crate) mod json;
pub(crate) mod memory;
pub(crate) mod stored_secrets;
