//! Appends batches of lines to the current audit log file, and signs them. [`resume`] opens the
//! file at the start, and [`rotation`] replaces it.
//!
//! Each line has the hash of the previous one, so a signed `seal` line covers all lines before it.
//! After a seal, the [head file](crate::audit::file::head) is updated.
//!
//! In *required mode*, a request fails if it can't be recorded, so disk space is preallocated. In
//! *best-effort mode*, records may be lost, and the free space is only checked.
//!
//! Batches are all-or-nothing: a partial write is truncated before the next write. All functions in
//! this module block.

mod resume;
mod rotation;

use std::fs::File;
use std::io::{self, Write as _};
use std::time::Instant;

use keswick_base::os::device::Inode;

use super::archive::RotatedFileArchiver;
use super::head;
use super::preallocation::Preallocation;
use super::recovery::HeadFileState;
use crate::audit::format::chain::{Chain, ChainPosition};
use crate::audit::format::line::{self, LineType};
use crate::audit::settings::{FileSettings, Mode, SyncPolicy};
use crate::audit::syslog::Syslog;

/// The audit log file of a node.
pub(in crate::audit) struct LogFile {
    settings: FileSettings,
    /// Formats the lines, and knows the sequence number and the hash that the next line needs.
    chain: Chain,
    chain_id: [u8; 16],
    /// The file to which lines are appended. `None` between two files, until
    /// [`Self::ensure_open_file`] opens the next one.
    open: Option<OpenFile>,
    /// Reason for starting the next log file, which is recorded in that file's header.
    next_header_reason: &'static str,
    /// Audit log damage or unclean shutdown detected at startup. The next batch reports it in a
    /// `recovered` line.
    finding: Option<RecoveryFinding>,
    /// Buffer for the text of a batch, kept to reuse its allocation.
    buffer: Vec<u8>,
    /// Whether any written lines still need a sync or a head file update.
    is_dirty: bool,
    /// Set if a finished log file still has to be renamed for rotation. Holds the sequence number
    /// of that file's header.
    pending_rotation: Option<u64>,
    /// The last log file that another process has moved away.
    moved: Option<MovedFile>,
    /// Device of the last file that was open. Another device at the log's path shows that a volume
    /// was mounted or unmounted there.
    device: Option<u64>,
    /// Whether another process has changed, replaced or deleted the file since
    /// [`Self::take_foreign_change`].
    has_foreign_change: bool,
    syslog: Option<Syslog>,
    archive: RotatedFileArchiver,
}

/// A log file that has disappeared from the log's path. It may reappear, for example if it was only
/// hidden by a mount.
#[derive(Clone, Copy)]
struct MovedFile {
    inode: Option<Inode>,
    /// Sequence number of the file's header.
    header_seq: u64,
}

/// The file to which lines are appended.
struct OpenFile {
    file: File,
    /// Length of the valid content. Zero if the file has no header yet.
    bytes: u64,
    /// Whether the file may have invalid data after `bytes`. A write that fails halfway leaves such
    /// data.
    has_invalid_tail: bool,
    /// Sequence number of the file's header.
    header_seq: u64,
    inode: Option<Inode>,
    /// When this process opened the file.
    since: Instant,
    preallocation: Preallocation,
}

impl OpenFile {
    /// Truncates the file to its valid length. This also releases preallocated space.
    fn truncate_to_valid(&mut self) -> io::Result<()> {
        self.preallocation = Preallocation::default();
        self.file.set_len(self.bytes)?;
        self.has_invalid_tail = false;
        Ok(())
    }
}

/// The content of a `recovered` line.
struct RecoveryFinding {
    /// Length of the incomplete last line that was removed.
    cut_bytes: u64,
    /// First and last sequence number of the lines that the log has lost, if any.
    missing_lines: Option<(u64, u64)>,
    /// Result of comparing the head file with the log.
    head: HeadFileState,
    /// Whether the audit log is undamaged, but doesn't have all records of the server's previous
    /// run, for example because the server ran with auditing disabled.
    lacks_previous_run: bool,
}

impl LogFile {
    /// Sets the connection to the syslog server, which gets a copy of each line.
    pub(in crate::audit) fn set_syslog(&mut self, syslog: Option<Syslog>) {
        self.syslog = syslog;
    }

    /// Takes the connection to the syslog server out of this log.
    pub(in crate::audit) fn take_syslog(&mut self) -> Option<Syslog> {
        self.syslog.take()
    }

    pub(in crate::audit) fn public_key(&self) -> [u8; 32] {
        self.chain.public_key()
    }

    /// Returns whether [`Self::sync`] has work to do.
    pub(in crate::audit) fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    /// Appends the lines that the `lines` callback produces, rotating the file first if necessary.
    /// On failure, none of the lines are appended.
    pub(in crate::audit) fn write(
        &mut self,
        lines: impl FnOnce(&mut Chain, &mut Vec<u8>),
    ) -> io::Result<()> {
        self.ensure_open_file()?;

        let before = self.chain.position;
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        self.append_preamble(&mut buffer);
        lines(&mut self.chain, &mut buffer);

        let written = self.append(&buffer);
        match written {
            Ok(()) => {
                // If there was a finding, the preamble has now reported it.
                self.finding = None;
                self.copy_to_syslog(&buffer);
            }
            // Formatting the lines has advanced the hash chain. Move it back, because the lines are
            // not in the file.
            Err(_) => self.chain.position = before,
        }

        // Release the memory that an unusually large batch has allocated.
        buffer.shrink_to(1 << 20);
        self.buffer = buffer;
        written
    }

    /// Signs any unsigned lines, syncs the audit log if configured to, and updates the head file.
    pub(in crate::audit) fn sync(&mut self) -> io::Result<()> {
        if self.chain.position.unsealed > 0 {
            self.write(Chain::seal)?;
        }
        self.sync_and_update_head()
    }

    /// Syncs the written data to disk. If the sync of the open file fails, that file is abandoned,
    /// and the next write rotates it.
    pub(in crate::audit) fn sync_data(&mut self) -> io::Result<()> {
        let Some(open) = &self.open else {
            // A finished file is no longer open, but keeps the log's path until it is rotated.
            return match self.pending_rotation {
                Some(_) => File::open(&self.settings.path)?.sync_data(),
                None => Ok(()),
            };
        };

        let header_seq = open.header_seq;
        let synced = open.file.sync_data();
        if synced.is_err() {
            // After a failed sync, it is unknown which data the kernel has discarded. Start a new
            // file instead of retrying.
            self.abandon_file("sync failed");
            self.pending_rotation = Some(header_seq);
        }

        synced
    }

    /// Keeps a margin of disk space available after the end of the file, for the audit records of
    /// in-flight requests. Fails if the disk is too full.
    ///
    /// Returns whether the margin is preallocated. It is not in best-effort mode, without an open
    /// file, or if the file system can't preallocate.
    pub(in crate::audit) fn reserve(&mut self, mode: Mode) -> io::Result<bool> {
        let Some(open) = &mut self.open else {
            return Ok(false);
        };

        let neighbor = self.settings.neighbor.as_deref();
        open.preallocation.ensure(
            &open.file, open.bytes, /* write_bytes */ 0, mode, neighbor,
        )
    }

    /// Checks that writing `bytes` more leaves enough disk space for the cluster storage
    /// (`settings.neighbor`). Without cluster storage, the audit log may fill the disk. The check
    /// needs an open file, so it may rotate the current file and open the next one.
    pub(in crate::audit) fn check_free_space(&mut self, bytes: u64) -> io::Result<()> {
        if self.settings.neighbor.is_none() {
            return Ok(());
        }

        self.ensure_open_file()?;
        let Some(open) = &mut self.open else {
            return Ok(());
        };

        let neighbor = self.settings.neighbor.as_deref();
        open.preallocation
            .check_free(&open.file, open.bytes, bytes, neighbor)
    }

    /// Ends the file with a `close` line, so that the next start begins a new file.
    pub(in crate::audit) fn close(&mut self) -> io::Result<()> {
        self.end_file("stopped")?;
        self.sync_and_update_head()
    }

    /// Syncs the audit log if configured to, and updates the head file. Doesn't add a `seal` line.
    fn sync_and_update_head(&mut self) -> io::Result<()> {
        if !self.is_dirty {
            return Ok(());
        }

        let must_sync = self.settings.sync != SyncPolicy::Never;
        if must_sync {
            self.sync_data()?;
        }

        let name = self.settings.path.file_name().unwrap_or_default();
        let ChainPosition { next, last, .. } = self.chain.position;
        let seq = next.saturating_sub(1);
        let head = self.chain.head(seq, &last, &name.to_string_lossy());
        head::replace(&self.settings.path, &head, must_sync)?;

        self.is_dirty = false;
        Ok(())
    }

    /// Appends a header if the log file is new, and a `recovered` line if the audit log was unclean
    /// at startup.
    fn append_preamble(&mut self, buffer: &mut Vec<u8>) {
        let is_new = self.open.as_ref().is_none_or(|open| open.bytes == 0);
        if is_new {
            let header_seq = self.chain.position.next;
            self.chain.header(buffer, self.next_header_reason);
            if let Some(open) = &mut self.open {
                open.header_seq = header_seq;
            }
        }

        let Some(finding) = &self.finding else { return };
        self.chain
            .append_signed(buffer, LineType::Recovered, |out| {
                line::number_field(out, "cut_bytes", finding.cut_bytes);
                if let Some((from, to)) = finding.missing_lines {
                    line::number_field(out, "missing_from", from);
                    line::number_field(out, "missing_to", to);
                }

                let head = match finding.head {
                    HeadFileState::Agrees => "agrees",
                    HeadFileState::Missing => "missing",
                    HeadFileState::Invalid => "invalid",
                    HeadFileState::Contradicts => "contradicts",
                };
                line::text_field(out, "head", head);
                if finding.lacks_previous_run {
                    line::text_field(out, "cause", line::UNRECORDED_RUN);
                }
            });
    }

    /// Writes `buffer` to the open file, and removes any partial data after a failure. Does nothing
    /// if no file is open, so the caller must have opened one.
    fn append(&mut self, buffer: &[u8]) -> io::Result<()> {
        let Some(open) = &mut self.open else {
            return Ok(());
        };
        if buffer.is_empty() {
            return Ok(());
        }

        if let Err(error) = open.file.write_all(buffer) {
            open.has_invalid_tail = true;
            // Ignore the error: the truncation is retried before the next write.
            let _ = open.truncate_to_valid();
            return Err(error);
        }

        open.bytes += u64::try_from(buffer.len()).unwrap_or(u64::MAX);
        self.is_dirty = true;
        Ok(())
    }

    /// Appends the `close` line to the open file, even if it was renamed, and releases its
    /// preallocated space.
    fn end_file(&mut self, reason: &str) -> io::Result<()> {
        // A file that has no header yet needs no `close` line.
        if self.open.as_ref().is_none_or(|open| open.bytes == 0) {
            return Ok(());
        }

        if let Some(open) = &mut self.open
            && open.has_invalid_tail
        {
            open.truncate_to_valid()?;
        }

        let before = self.chain.position;
        let mut buffer = Vec::new();
        self.chain.close(&mut buffer, reason);
        if let Err(error) = self.append(&buffer) {
            self.chain.position = before;
            return Err(error);
        }
        self.copy_to_syslog(&buffer);

        if let Some(open) = &mut self.open {
            // Ignore the error: leftover preallocated space is harmless.
            let _ = open.truncate_to_valid();
        }
        Ok(())
    }

    fn copy_to_syslog(&self, lines: &[u8]) {
        if let Some(syslog) = &self.syslog
            && !lines.is_empty()
        {
            syslog.send(lines);
        }
    }
}
