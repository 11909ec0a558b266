//! Inspects an existing audit log at startup to find the end of its hash chain and detect an
//! unclean shutdown.
//!
//! Each line has a sequence number and the hash of the previous line. The first line of a file is a
//! signed header with the ID of the chain. The [head file](crate::audit::file::head) is signed, and
//! has the number and the hash of the last synced line. It may lag behind the log, but if it is
//! ahead, the log has lost lines.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::path::Path;

use super::head::{Head, head_path};
use crate::audit::error::AuditLogError;
use crate::audit::format::chain::ChainPosition;
use crate::audit::format::envelope::ChainedLine;
use crate::audit::format::line::{LineType, from_hex};

/// Result of inspecting the audit log at startup.
pub(in crate::audit) struct ExistingLog {
    /// ID of the hash chain, or `None` if neither the log nor its head file has one.
    pub(in crate::audit) chain: Option<[u8; 16]>,
    /// Position at which the hash chain continues.
    pub(in crate::audit) position: ChainPosition,
    /// The current log file, or `None` if it is missing or has no complete header.
    pub(in crate::audit) file: Option<ExistingFile>,
    /// Inclusive range of sequence numbers that are missing from the audit log, according to the
    /// head file.
    pub(in crate::audit) missing_lines: Option<(u64, u64)>,
    /// Result of comparing the head file with the audit log.
    pub(in crate::audit) head: HeadFileState,
}

/// Result of comparing the audit log with its head file, which identifies the last log line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::audit) enum HeadFileState {
    /// The head file exists and doesn't contradict the log.
    Agrees,
    /// The head file doesn't exist.
    Missing,
    /// The head file is malformed or signed with another key.
    Invalid,
    /// The head file belongs to another hash chain, or its hash doesn't match the corresponding log
    /// line.
    Contradicts,
}

/// The file that was found at the audit log's path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::audit) struct ExistingFile {
    /// Sequence number of the file's header.
    pub(in crate::audit) header_seq: u64,
    /// Length in bytes of the file prefix that forms a valid hash chain.
    pub(in crate::audit) good_bytes: u64,
    /// What follows the valid part of the file.
    pub(in crate::audit) end: FileEnding,
}

/// How the valid part of a log file ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::audit) enum FileEnding {
    /// The file ends with its `close` line.
    Closed,
    /// The file ends after a complete line other than `close`, because the node was killed.
    Open,
    /// The file ends with an incomplete line of this many bytes.
    Torn(u64),
    /// The file has lines that don't continue the hash chain.
    Damaged,
}

/// Inspects the audit log at `path` and its head file.
pub(in crate::audit) fn inspect_log(
    path: &Path,
    public_key: &[u8; 32],
) -> Result<ExistingLog, AuditLogError> {
    let head_file = head_path(path);
    // A valid head file counts as agreeing until the comparisons below find a contradiction.
    let (head, head_state) = match std::fs::read(&head_file) {
        Ok(text) => match Head::parse(&text, public_key) {
            Some(head) => (Some(head), HeadFileState::Agrees),
            None => (None, HeadFileState::Invalid),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => (None, HeadFileState::Missing),
        Err(error) => return Err(AuditLogError::io("read", &head_file, error)),
    };

    let scan = match File::open(path) {
        Ok(file) => scan(path, file, public_key, head.as_ref())?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(AuditLogError::io("open", path, error)),
    };

    let mut existing = ExistingLog {
        chain: None,
        position: ChainPosition::START,
        file: None,
        missing_lines: None,
        head: head_state,
    };
    if let Some(scan) = scan {
        existing.chain = Some(scan.chain);
        existing.position = scan.position;
        existing.file = Some(scan.file);
        if scan.contradicts {
            existing.head = HeadFileState::Contradicts;
        }
    }

    if let Some(head) = head {
        existing.reconcile_with(&head);
    }
    Ok(existing)
}

impl ExistingLog {
    /// Compares the log with its valid head file. If the head file names a later line than the log
    /// has, moves the position past that line, so that no sequence number is used twice.
    fn reconcile_with(&mut self, head: &Head) {
        // The chain IDs can differ if an earlier audit log was moved away without its head file.
        if self.chain.is_some_and(|chain| chain != head.chain) {
            self.head = HeadFileState::Contradicts;
            return;
        }

        let is_head_ahead = head.seq >= self.position.next;
        if !is_head_ahead {
            return;
        }

        if self.file.is_some() {
            // The file has lost its last lines. `position.last` stays the hash of the last line
            // that it still has, so that the next line links to that one.
            self.missing_lines = Some((self.position.next, head.seq));
        } else {
            // There is no current file, so the chain continues after a rotated one.
            self.position.last = head.hash;
        }
        self.position.next = head.seq + 1;
        self.chain = Some(head.chain);
    }
}

/// Result of following the hash chain of one file.
struct Scan {
    chain: [u8; 16],
    position: ChainPosition,
    file: ExistingFile,
    /// Whether the line that the head file names has another hash.
    contradicts: bool,
}

/// Follows a file's hash chain from the header to the last valid line. Returns `None` if the file
/// has no complete line. Only the signature of the header is checked, which shows that the log
/// belongs to this key.
fn scan(
    path: &Path,
    file: File,
    public_key: &[u8; 32],
    head: Option<&Head>,
) -> Result<Option<Scan>, AuditLogError> {
    let read_error = |source| AuditLogError::io("read", path, source);
    let mut reader = BufReader::with_capacity(1 << 18, file);
    let mut line = Vec::new();
    let mut read_line = |line: &mut Vec<u8>| {
        line.clear();
        reader.read_until(b'\n', line).map_err(read_error)
    };

    if read_line(&mut line)? == 0 {
        return Ok(None);
    }
    if !line.ends_with(b"\n") && line.starts_with(b"{\"seq\":") {
        // The first write was interrupted, so treat the file as empty.
        return Ok(None);
    }

    let not_a_log = || AuditLogError::NotALog(path.to_owned());
    let header = line.strip_suffix(b"\n").ok_or_else(not_a_log)?;
    let header = ChainedLine::parse(header).ok_or_else(not_a_log)?;
    if header.kind != LineType::Header {
        return Err(not_a_log());
    }
    if !header.is_signed_by(public_key) {
        return Err(AuditLogError::OtherKey(path.to_owned()));
    }

    let mut chain = [0; 16];
    let fields = header.fields().ok_or_else(not_a_log)?;
    let id = fields.get("chain").and_then(|id| id.as_str());
    from_hex(id.unwrap_or_default().as_bytes(), &mut chain).ok_or_else(not_a_log)?;

    let mut scan = Scan {
        chain,
        position: ChainPosition {
            next: header.seq + 1,
            last: header.hash(),
            unsealed: 0,
        },
        file: ExistingFile {
            header_seq: header.seq,
            good_bytes: length(&line),
            end: FileEnding::Open,
        },
        contradicts: false,
    };

    let contradicts_head =
        |seq: u64, hash| head.is_some_and(|head| head.seq == seq && head.hash != hash);
    scan.contradicts = contradicts_head(header.seq, scan.position.last);

    loop {
        if read_line(&mut line)? == 0 {
            return Ok(Some(scan));
        }
        let Some(text) = line.strip_suffix(b"\n") else {
            scan.file.end = FileEnding::Torn(length(&line));
            return Ok(Some(scan));
        };

        let is_after_close = scan.file.end == FileEnding::Closed;
        let continues_chain = |next: &ChainedLine<'_>| {
            next.seq == scan.position.next && next.previous == scan.position.last
        };
        let next = match ChainedLine::parse(text) {
            Some(next) if !is_after_close && continues_chain(&next) => next,
            _ => {
                scan.file.end = FileEnding::Damaged;
                return Ok(Some(scan));
            }
        };

        scan.position.next += 1;
        scan.position.last = next.hash();
        scan.position.unsealed = if next.kind.is_signed() {
            0
        } else {
            scan.position.unsealed + 1
        };

        scan.contradicts |= contradicts_head(next.seq, scan.position.last);
        scan.file.good_bytes += length(&line);
        if next.kind == LineType::Close {
            scan.file.end = FileEnding::Closed;
        }
    }
}

fn length(bytes: &[u8]) -> u64 {
    u64::try_from(bytes.len()).unwrap_or(u64::MAX)
}
