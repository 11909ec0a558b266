//! Detects an audit log whose end was cut off, by comparing it with the head file, which records
//! the log's last line.
//!
//! The head file is signed, and is updated after the log, so it may name an earlier line than the
//! last one. If it names a later line, the log was cut off, unless the last given file ends with a
//! `close` line. Such a file is complete, and the log continues in files that were not given.

use std::path::{Path, PathBuf};

use super::source::Line;
use super::{Options, Position, Problem, Verifier, VerifyResult, finding};
use crate::audit::file::head::head_path;
use crate::audit::format::line::LineType;

/// Reads the head file that `options` select. Returns `None` if it is unwanted or unreadable.
pub(super) fn read_head(options: &Options) -> Option<Vec<u8>> {
    if options.without_head {
        return None;
    }
    if let Some(path) = &options.head {
        return std::fs::read(path).ok();
    }

    // The head file is `NAME.head`. The last file is either `NAME` itself, or a rotated file
    // `NAME.NUMBER`.
    let last = options.files.last()?;
    let read = |log: &Path| std::fs::read(head_path(log)).ok();
    read(last).or_else(|| read(&base_log_path(last)?))
}

/// Strips the numeric suffix from a rotated file's path to get the audit log's path. Returns `None`
/// if there is no such suffix.
fn base_log_path(path: &Path) -> Option<PathBuf> {
    let name = path.to_str()?;
    let name = name.trim_suffix(".zst");
    let (log, number) = name.rsplit_once('.')?;
    let is_number = number.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| PathBuf::from(log))
}

impl Verifier {
    /// Handles an unterminated line, which results from a crash or a write in progress. It is
    /// accepted only at the end of the last file.
    pub(super) fn check_torn_line(&mut self, line: Line<'_>, is_last: bool) -> VerifyResult<()> {
        let expected = self.last.as_ref().map(|last| last.seq + 1);
        if self.is_complete(is_last) {
            self.report.notes.push(format!(
                "{} line {}: the last record is not complete: it is being written, or the node was \
                 killed",
                line.at.file.display(),
                line.at.line
            ));
            return Ok(());
        }

        let detail = "the file ends within a record".to_owned();
        Err(finding(line.at, expected, Problem::CutOff, detail))
    }

    /// Handles an empty log file, which results from a crash or a rotation in progress. Only the
    /// last file may be empty.
    pub(super) fn check_empty_file(&mut self, path: &Path, is_last: bool) -> VerifyResult<()> {
        if self.is_complete(is_last) {
            self.report.notes.push(format!(
                "{}: the file is empty: it is being begun, or the node was killed",
                path.display()
            ));
            return Ok(());
        }

        let at = Position {
            file: path.to_owned(),
            line: 1,
        };
        let detail = "the file is empty".to_owned();
        Err(finding(&at, None, Problem::CutOff, detail))
    }

    /// Returns whether this is the last log file and verification has reached the line referenced
    /// by the head file. Without a valid head file, it returns false, because nothing then shows
    /// that the log is complete.
    fn is_complete(&self, is_last: bool) -> bool {
        match (&self.head, &self.last) {
            (Some(head), Some(last)) => is_last && head.seq <= last.seq,
            _ => false,
        }
    }

    /// Checks the end of the log against the head file. `has_head` says whether a head file could
    /// be read, even an invalid one.
    pub(super) fn check_end(&mut self, options: &Options, has_head: bool) -> VerifyResult<()> {
        // There is no last line only if no files were given.
        let Some(last) = self.last.clone() else {
            return Ok(());
        };

        if self.unsealed > 0 {
            self.report.notes.push(format!(
                "the last {} records are not sealed by a signature",
                self.unsealed
            ));
        }

        let next = last.seq + 1;
        let Some(head) = &self.head else {
            if has_head {
                let detail = "the head is malformed, or signed with another key".to_owned();
                return Err(finding(&last.at, Some(last.seq), Problem::CutOff, detail));
            }

            if last.kind == LineType::Close || options.without_head {
                self.report.notes.push(
                    "there is no head: whether there is more after these files is not known"
                        .to_owned(),
                );
                return Ok(());
            }

            let detail = "the file was not ended, and there is no head to tell whether it is whole \
                          (--head, or --without-head)";
            return Err(finding(
                &last.at,
                Some(next),
                Problem::CutOff,
                detail.to_owned(),
            ));
        };

        if Some(head.chain) != self.chain {
            let detail = "the head is that of another chain".to_owned();
            return Err(finding(&last.at, Some(last.seq), Problem::Spliced, detail));
        }

        if head.seq > last.seq {
            if last.kind == LineType::Close {
                self.report.notes.push(format!(
                    "the chain goes on after these files, at least to record {}",
                    head.seq
                ));
                return Ok(());
            }

            let detail = format!("records {next} to {} at least are missing", head.seq);
            return Err(finding(&last.at, Some(next), Problem::CutOff, detail));
        }

        // The hashes can only be compared if the line that the head file names is in the given
        // files.
        let is_head_line_in_files = self.report.first.is_some_and(|first| head.seq >= first);
        if is_head_line_in_files && !self.is_head_confirmed {
            let detail = "the head has another hash for this record".to_owned();
            return Err(finding(&last.at, Some(head.seq), Problem::Changed, detail));
        }

        Ok(())
    }
}
