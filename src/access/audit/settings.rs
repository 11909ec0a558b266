//! Settings of the audit log.

use std::path::PathBuf;
use std::time::Duration;

/// What happens to a request whose audit record can't be written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// The request fails with 503.
    Required,
    /// The request proceeds, and the lost record is counted.
    BestEffort,
}

/// The step of writing the audit log that has failed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FailedStep {
    /// No records can be written.
    Write,
    /// Records can still be written, but the disk has too little free space to set any aside for
    /// later records.
    Preallocation,
}

impl Mode {
    /// Describes how the server reacts to the failure of `step`, for use in log messages.
    pub(super) fn failure_consequence(self, step: FailedStep) -> &'static str {
        match (self, step) {
            (Self::Required, _) => "rejecting requests",
            (Self::BestEffort, FailedStep::Preallocation) => {
                "writing records until the disk is full"
            }
            (Self::BestEffort, FailedStep::Write) => {
                "buffering records in memory; dropping them once the buffer is full"
            }
        }
    }
}

/// When the audit log is synced to disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyncPolicy {
    /// Sync before each response is sent.
    Always,
    /// Sync at this interval. A power failure can lose up to one interval of audit records.
    Interval(Duration),
    /// Never sync explicitly. The operating system decides when to write.
    Never,
}

/// Settings of a node's audit log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditLogSettings {
    /// What happens to a request whose record can't be written.
    pub mode: Mode,
    /// Path of the signing key. The key is created if it doesn't exist.
    pub key: PathBuf,
    /// Settings of the log file.
    pub file: FileSettings,
    /// Syslog server that gets a copy of every line, if any.
    pub syslog: Option<SyslogSettings>,
    /// Node name to include in audit records.
    pub node: String,
    /// Where the audit log ended in the server's previous run. It shows whether the log that is
    /// opened now lacks records of that run.
    ///
    /// * `None`: no previous run is known, so nothing is checked.
    /// * `Some("ID LINES")`: the log must have the hash chain with this hexadecimal ID, and at
    ///   least this number of lines. Otherwise it reports that records are missing.
    /// * `Some("")`: the previous run left no complete log, so missing records are always reported.
    pub previous_chain: Option<String>,
    /// Whether an earlier run has written a log at this path. If so, a missing folder is an outage
    /// and not a wrong setting.
    pub was_written_before: bool,
}

/// Location, rotation and sync settings for the audit log files.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileSettings {
    /// Path of the current file. Rotated files have this name plus a sequence number.
    pub path: PathBuf,
    /// Size in bytes at which the file is rotated.
    pub rotate_bytes: u64,
    /// Age at which the file is rotated.
    pub rotate_age: Duration,
    /// Maximum number of rotated files to keep.
    pub keep_files: usize,
    /// Maximum total size of the rotated files, in bytes.
    pub keep_bytes: u64,
    /// Whether rotated files are compressed.
    pub compress: bool,
    /// When the file is synced to disk.
    pub sync: SyncPolicy,
    /// Directory of the cluster storage, if it is on the same disk. The audit log always leaves
    /// free space for it.
    pub neighbor: Option<PathBuf>,
}

/// Settings of a syslog server that gets a copy of every audit log line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SyslogSettings {
    /// Transport and address of the server.
    pub target: SyslogTarget,
    /// `APP-NAME` of RFC 5424.
    pub app_name: String,
}

/// Transport and address of a syslog server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SyslogTarget {
    /// A Unix datagram socket, such as `/dev/log`.
    Unix(PathBuf),
    /// UDP to `HOST:PORT`, with one datagram per line (RFC 5426).
    Udp(String),
    /// TCP to `HOST:PORT`, with a length prefix before each line (RFC 6587).
    Tcp(String),
    /// TLS over TCP, with a length prefix before each line (RFC 5425).
    Tls {
        /// `HOST:PORT`.
        address: String,
        /// File with the trusted CA certificates. `None` selects the system's root certificates.
        ca: Option<PathBuf>,
    },
}
