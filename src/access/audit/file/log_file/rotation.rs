//! Starts a new audit log file when the current one is too large or too old, or when another
//! process has moved, deleted or modified it.
//!
//! This takes three steps: stop appending to the current file, rename it to `NAME.NUMBER` if it is
//! still at the log's path, and create the next file. Each step can fail, so `pending_rotation`
//! remembers an outstanding rename, and the next write continues there.
//!
//! Each file begins with a header line, and normally ends with a `close` line. The lines form one
//! hash chain across all files.
//!
//! `header_seq` is the sequence number of a file's header, and normally becomes its `NUMBER`. An
//! *invalid tail* is whatever follows the last valid line of a file, such as an incomplete line.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Instant;

use keswick_base::os::atomic_file::{parent_of, sync_directory};
use keswick_base::os::system::{self, inode};

use super::{LogFile, MovedFile, OpenFile};
use crate::audit::file::archive::highest_rotated_number;
use crate::audit::file::preallocation::Preallocation;
use crate::audit::settings::SyncPolicy;

/// Upper bound on the size of a header line.
const HEADER_BYTES_MAX: u64 = 4096;

impl LogFile {
    /// Returns whether another process has changed, replaced or deleted the file since the last
    /// call.
    pub(in crate::audit) fn take_foreign_change(&mut self) -> bool {
        std::mem::take(&mut self.has_foreign_change)
    }

    /// Returns whether a mount has put another, non-empty log at the log's path. The caller must
    /// then open that log as at startup, because further writes would overwrite its head file.
    pub(in crate::audit) fn is_remounted(&self) -> bool {
        let Ok(metadata) = std::fs::metadata(&self.settings.path) else {
            return false;
        };

        // A mount can hide the file that this process was writing, which then counts as moved.
        // After the unmount, that file is back at the path. It is not another log, and only needs a
        // rotation.
        let has_reappeared = self
            .moved
            .is_some_and(|moved| moved.inode == inode(&metadata));
        let is_other_device = self.device.is_some() && self.device != system::device(&metadata);
        is_other_device && metadata.len() > 0 && !has_reappeared
    }

    /// Ensures that a usable log file is open. Starts a new file if the current one is too large or
    /// too old, or if another process has moved, deleted or modified it.
    pub(super) fn ensure_open_file(&mut self) -> io::Result<()> {
        self.retire_file_if_needed()?;

        // Rotate a file that was moved away and has reappeared.
        if self.open.is_none()
            && let Some(moved) = self.moved
            && let Ok(metadata) = std::fs::metadata(&self.settings.path)
            && inode(&metadata) == moved.inode
        {
            self.pending_rotation = Some(moved.header_seq);
        }

        if let Some(header_seq) = self.pending_rotation {
            // Update the head file first. Until the next file has a header, only the head file
            // records where the chain continues.
            self.sync_and_update_head()?;
            self.rename_to_rotated(header_seq)?;
            self.pending_rotation = None;
            self.archive.start_cleanup();
        }

        if self.open.is_none() {
            self.open = Some(self.open_new()?);
        }

        // A file is always open at this point.
        let Some(open) = &mut self.open else {
            return Ok(());
        };
        self.device = open.inode.map(|inode| inode.device);
        if open.has_invalid_tail {
            open.truncate_to_valid()?;
        }
        Ok(())
    }

    /// Stops appending to the open file if its rotation is due, or another process has touched it.
    fn retire_file_if_needed(&mut self) -> io::Result<()> {
        let Some(open) = &self.open else {
            return Ok(());
        };
        let header_seq = open.header_seq;
        let is_due = open.bytes >= self.settings.rotate_bytes
            || open.since.elapsed() >= self.settings.rotate_age;
        // A `close` line needs a header before it, and must not follow a partial line.
        let can_be_closed = open.bytes > 0 && !open.has_invalid_tail;

        match self.check_path()? {
            PathState::Own if is_due && can_be_closed => self.close_for_rotation(header_seq)?,
            PathState::Own => {}
            PathState::Moved => {
                tracing::warn!(
                    file = %self.settings.path.display(),
                    "audit log renamed by another process; starting a new file"
                );
                self.moved = Some(MovedFile {
                    inode: open.inode,
                    header_seq,
                });
                // The moved file is intact, so try to close it cleanly. Ignore the error: the next
                // file's header also records why the file was replaced.
                let _ = self
                    .end_file("moved away")
                    .and_then(|()| self.sync_and_update_head());
                self.abandon_file("moved away");
            }
            PathState::Removed => {
                tracing::error!(
                    file = %self.settings.path.display(),
                    "audit log deleted by another process; its records are lost, starting a new \
                     file"
                );
                self.abandon_file("removed");
                self.has_foreign_change = true;
            }
            PathState::Changed => {
                tracing::error!(
                    file = %self.settings.path.display(),
                    "audit log modified by another process; renaming the file and starting a new \
                     one"
                );
                self.abandon_file("changed");
                self.has_foreign_change = true;
                // Unlike a moved or deleted file, this one still occupies the log's path.
                self.pending_rotation = Some(header_seq);
            }
        }
        Ok(())
    }

    /// Ends the open file with a `close` line, and schedules its rename.
    fn close_for_rotation(&mut self, header_seq: u64) -> io::Result<()> {
        self.end_file("rotated")?;

        // Nothing may follow the `close` line, so abandon the file before returning any error. A
        // failed sync has already abandoned it, with its own reason.
        let synced = self.sync_and_update_head();
        if self.open.is_some() {
            self.abandon_file("rotated");
        }
        self.pending_rotation = Some(header_seq);
        synced
    }

    /// Stops appending to the open file. The header of the next file records `reason`.
    pub(super) fn abandon_file(&mut self, reason: &'static str) {
        self.open = None;
        self.next_header_reason = reason;
    }

    /// Checks whether the audit log's path still refers to the open file, and whether that file is
    /// unmodified. Only a modification that changes the file's length is noticed.
    fn check_path(&self) -> io::Result<PathState> {
        let Some(open) = &self.open else {
            return Ok(PathState::Own);
        };

        let metadata = match std::fs::metadata(&self.settings.path) {
            Ok(metadata) => Some(metadata),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };

        if let Some(metadata) = &metadata
            && inode(metadata) == open.inode
        {
            // After a failed write of this process, extra bytes are expected.
            let is_changed = metadata.len() < open.bytes
                || (metadata.len() > open.bytes && !open.has_invalid_tail);
            return Ok(if is_changed {
                PathState::Changed
            } else {
                PathState::Own
            });
        }

        // The path no longer leads to the open file, so that file was renamed or deleted.
        if !system::is_deleted(&open.file.metadata()?) {
            return Ok(PathState::Moved);
        }

        // Editors such as `sed -i` replace the file with an edited copy.
        if metadata.is_some_and(|metadata| metadata.is_file() && metadata.len() > 0) {
            Ok(PathState::Changed)
        } else {
            Ok(PathState::Removed)
        }
    }

    /// Starts a new file. Fails instead of overwriting an unrelated file at the same path.
    fn open_new(&self) -> io::Result<OpenFile> {
        let open = self.open_file()?;
        // The next write would cut off any existing content, as an invalid tail. That is only safe
        // if the content is a partial header.
        if open.has_invalid_tail && !has_only_partial_header(&self.settings.path)? {
            let message = "another file has the name of the audit log; move that file away";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
        }
        Ok(open)
    }

    /// Opens or creates the file at the audit log's path.
    pub(super) fn open_file(&self) -> io::Result<OpenFile> {
        let path = &self.settings.path;
        let file =
            system::open_with_mode(OpenOptions::new().append(true).create(true), path, 0o640)?;
        let metadata = file.metadata()?;

        if self.settings.sync != SyncPolicy::Never {
            sync_directory(parent_of(path))?;
        }

        Ok(OpenFile {
            inode: inode(&metadata),
            // No line is known to be valid yet, so all existing content is an invalid tail.
            has_invalid_tail: metadata.len() > 0,
            file,
            bytes: 0,
            header_seq: self.chain.position.next,
            since: Instant::now(),
            preallocation: Preallocation::default(),
        })
    }

    /// Renames the current audit log file to `NAME.NUMBER`. The number is normally `header_seq`.
    fn rename_to_rotated(&self, header_seq: u64) -> io::Result<()> {
        // Sequence numbers restart at zero with a new hash chain, while files of the former chain
        // may still exist. Choose a number above theirs. Otherwise the rename could overwrite one
        // of them, and the cleanup, which deletes the lowest numbers first, would delete the newest
        // file.
        let highest = highest_rotated_number(&self.settings.path)?;
        let number = highest.map_or(header_seq, |highest| {
            header_seq.max(highest.saturating_add(1))
        });

        std::fs::rename(
            &self.settings.path,
            rotated_name(&self.settings.path, number),
        )?;
        if self.settings.sync != SyncPolicy::Never {
            sync_directory(parent_of(&self.settings.path))?;
        }

        Ok(())
    }
}

/// What has happened to the open file, as seen from the audit log's path.
enum PathState {
    /// The path refers to the open file, which is unmodified.
    Own,
    /// The open file was renamed.
    Moved,
    /// The open file was deleted.
    Removed,
    /// Another process has truncated, appended to or replaced the open file.
    Changed,
}

/// Returns the path for a rotated log file. The suffix is zero-padded, so that file names sort by
/// age.
fn rotated_name(path: &Path, number: u64) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{number:016}"));
    PathBuf::from(name)
}

/// Returns whether the file contains only an incomplete first line, left by a failed write.
fn has_only_partial_header(path: &Path) -> io::Result<bool> {
    let mut start = Vec::new();
    File::open(path)?
        .take(HEADER_BYTES_MAX)
        .read_to_end(&mut start)?;

    let is_short = start.len() < usize::try_from(HEADER_BYTES_MAX).unwrap_or(usize::MAX);
    // The write may have stopped even within the first field name.
    let begins_like_a_line = start.starts_with(b"{\"seq\":") || b"{\"seq\":".starts_with(&start);
    Ok(is_short && begins_like_a_line && !start.contains(&b'\n'))
}

#[cfg(test)]
mod tests {
    use crate::audit::tests::{TestLog, write};
    use crate::audit::verify::Problem;

    /// Simulates crashes at two steps of a rotation: after the `close` line, and before the header
    /// of the new file.
    #[test]
    fn the_chain_continues_after_a_kill_at_any_step_of_a_rotation() {
        let log = TestLog::new();
        let mut file = log.open();
        write(&mut file, 0..2);

        // Crash between the `close` line and the update of the head file. To simulate this, put the
        // old head file back.
        let head = log.head();
        file.close().expect("ended");
        log.put_head(&head);
        assert_eq!(log.verify().finding, None);

        // Crash twice before the header, so that one start finds the empty file of the other.
        for number in 1..3 {
            let mut file = log.open();
            file.ensure_open_file().expect("a new file");
            drop(file);
            assert_eq!(log.text(), b"", "no header yet");
            assert_eq!(log.verify().finding, None, "kill {number}");
        }

        let mut file = log.open();
        write(&mut file, 2..3);
        file.close().expect("ended");
        let report = log.verify();
        // Three batches were written in all, and each has three requests.
        assert_eq!((report.finding, report.requests), (None, 3 * 3));

        // Verification detects a file that was emptied.
        log.put(b"");
        let finding = log.verify().finding.expect("a finding");
        assert_eq!(finding.problem, Problem::CutOff);
    }
}
