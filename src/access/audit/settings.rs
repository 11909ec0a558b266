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

impl Mode {
    /// Describes how the server reacts to an audit log failure, for use in log messages. Set
    /// `is_reserve_only` if records can still be written, but the disk has too little free space to
    /// set any aside for later records.
    pub(super) fn failure_consequence(self, is_reserve_only: bool) -> &'static str {
        match (self, is_reserve_only) {
            (Self::Required, _) => "rejecting requests",
            (Self::BestEffort, true) => "writing records until the disk is full",
            (Self::BestEffort, false) => {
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
    /// ID and number of lines of the audit log's hash chain, as they were at the end of the
    /// server's previous run. If the log that is opened doesn't have these lines, it reports a gap.
    ///
    /// The text is empty if no log has all records of that run, so that a gap is always reported.
    /// With `None`, no previous run is known, and nothing is checked.
    pub previous_chain: Option<String>,
    /// Whether an earlier run has written a log at this path. If so, a missing folder is an outage
    /// and not a wrong setting.
    pub has_worked: bool,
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
