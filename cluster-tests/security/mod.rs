//! Tests of identities, policies, the audit log and the secrecy of keys.

pub(crate) mod access;
pub(crate) mod access_matrix;
pub(crate) mod audit;
pub(crate) mod audit_disk;
pub(crate) mod canary;
pub(crate) mod certificate_renewal;
pub(crate) mod identity;
pub(crate) mod lock_outs;
pub(crate) mod policies;
pub(crate) mod syslog;
