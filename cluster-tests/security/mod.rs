//! Tests of identities, policies, the audit log and the secrecy of keys.

mod access;
mod access_matrix;
mod audit;
mod audit_disk;
mod canary;
mod certificate_renewal;
mod identity;
mod key_users;
mod lock_outs;
mod memory;
mod policies;
mod randomness;
mod syslog;
mod unknown_results;
