//! Audit events and the audit log, which record which client did what.
//!
//! Each successful change emits an [`AuditEvent`] to the console and to the subscribers of
//! `/v1/log/audit`. If an audit log is configured, each request that reaches authentication also
//! gets one [`RequestRecord`]. The audit log is a file with a hash chain of signed batches.
//! `src/docs/reference/audit-format.md` specifies it, and [`verify`] checks it.
//!
//! Neither events nor records ever contain key material, plaintext or ciphertext.

pub mod actor;
mod audit_log;
mod error;
mod event;
mod file;
mod format;
mod handle;
mod intake;
mod own_changes;
mod rate_limit;
mod record;
pub mod search;
mod settings;
mod slot;
mod syslog;
#[cfg(any(test, feature = "test-util"))]
pub mod test_recorder;
#[cfg(test)]
mod tests;
pub mod verify;
pub mod writer;

pub use audit_log::{AuditLog, PendingWrite};
pub use error::{AuditLogError, AuditLogUnwritable};
pub use event::AuditEvent;
pub use file::archive::log_files_in;
pub use file::check::check;
pub use file::key::load_key;
pub use file::location::LogLocation;
pub use handle::{AuditSink, Overloaded};
pub use own_changes::{OwnChange, OwnChangeRecorder};
pub use record::{CLIENT_CLOSED_REQUEST, Detail, RequestOutcome, RequestRecord, ResponseDelivery};
pub use settings::{
    AuditLogSettings, FileSettings, Mode, SyncPolicy, SyslogSettings, SyslogTarget,
};
