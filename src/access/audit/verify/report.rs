//! The result of a verification, and the kinds of failure that it can report.

use std::path::PathBuf;

/// The result of verifying an audit log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Number of valid lines.
    pub lines: u64,
    /// Number of request records among the valid lines.
    pub requests: u64,
    /// Sequence number of the first line.
    pub first: Option<u64>,
    /// Sequence number of the last valid line.
    pub last: Option<u64>,
    /// The public key used to check the signatures, in hexadecimal.
    pub public_key: String,
    /// Informational messages for the operator. They don't indicate errors.
    pub notes: Vec<String>,
    /// The first verification failure, or `None` if the audit log is intact.
    pub finding: Option<VerificationFailure>,
}

/// An audit log verification failure and its location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerificationFailure {
    /// Path of the affected file.
    pub file: PathBuf,
    /// Line number, starting at 1.
    pub line: u64,
    /// Sequence number of the affected record, if known.
    pub seq: Option<u64>,
    /// The kind of verification failure.
    pub problem: Problem,
    /// Human-readable explanation.
    pub detail: String,
}

/// The ways in which an audit log can fail verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Problem {
    /// A file cannot be read.
    Unreadable,
    /// A record was modified.
    Changed,
    /// Records are missing.
    Dropped,
    /// A record is out of order.
    Reordered,
    /// The following lines belong to another hash chain.
    Spliced,
    /// The end of the log is missing.
    CutOff,
    /// The log is signed with a different key than expected.
    OtherKey,
}

impl Problem {
    /// Returns the name that verification reports use for this kind of failure.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unreadable => "unreadable",
            Self::Changed => "changed",
            Self::Dropped => "dropped",
            Self::Reordered => "reordered",
            Self::Spliced => "spliced",
            Self::CutOff => "cut off",
            Self::OtherKey => "other key",
        }
    }
}
