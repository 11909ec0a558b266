//! Appends batches of lines to the current audit log file, signs them, and rotates the file.
//!
//! Batches are all-or-nothing: a partial write is truncated before the next write. All functions in
//! this module block.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Instant;

use keswick_base::os::atomic_file::{parent_of, sync_directory};
use keswick_base::os::device::Inode;
use keswick_base::os::system::{self, inode};
use keswick_base::os::unwritten;
use keswick_crypto::random;
use keswick_crypto::signature::SigningKey;

use super::archive::{RotatedFileArchiver, highest_rotated_number};
use super::head;
use super::preallocation::Preallocation;
use super::recovery::{self, ExistingLog, FileEnding, HeadFileState};
use crate::audit::error::AuditLogError;
use crate::audit::format::chain::{Chain, ChainPosition};
use crate::audit::format::line::{self, LineType};
use crate::audit::settings::{FileSettings, Mode, SyncPolicy};
use crate::audit::syslog::Syslog;

/// Upper bound on the size of a header line.
const TORN_START_BYTES: u64 = 4096;

/// The audit log file of a node.
pub(in crate::audit) struct LogFile {
    settings: FileSettings,
    chain: Chain,
    chain_id: [u8; 16],
    open: Option<OpenFile>,
    /// Reason for starting the next log file, which is recorded in that file's header.
    reason: &'static str,
    /// Audit log damage or unclean shutdown detected at startup. The next batch reports it in a
    /// `recovered` line.
    finding: Option<RecoveryFinding>,
    buffer: Vec<u8>,
    /// Whether any written lines still need a sync or a head file update.
    is_dirty: bool,
    /// Set if a finished log file still has to be renamed for rotation. Holds the sequence number
    /// of that file's header.
    aside: Option<u64>,
    /// Identifies the last log file that was moved away: device, inode and header sequence number.
    /// The file may reappear, for example if it was only hidden by a mount.
    moved: Option<(Option<Inode>, u64)>,
    /// Device of the last file that was open.
    device: Option<u64>,
    /// Whether another process has changed, replaced or deleted the file since
    /// [`Self::take_foreign_change`].
    has_foreign_change: bool,
    syslog: Option<Syslog>,
    archive: RotatedFileArchiver,
}

struct OpenFile {
    file: File,
    /// Length of the valid content. Zero if the file has no header yet.
    bytes: u64,
    /// Whether the file may have invalid data after `bytes`.
    is_torn: bool,
    first: u64,
    inode: Option<Inode>,
    since: Instant,
    room: Preallocation,
}

impl OpenFile {
    /// Truncates the file to its valid length. This also releases preallocated space.
    fn truncate_to_valid(&mut self) -> io::Result<()> {
        self.room = Preallocation::default();
        self.file.set_len(self.bytes)?;
        self.is_torn = false;
        Ok(())
    }
}

/// The content of a `recovered` line.
struct RecoveryFinding {
    cut_bytes: u64,
    missing: Option<(u64, u64)>,
    head: HeadFileState,
    /// Whether the audit log is intact, but lacks a whole run of the server.
    lacks_run: bool,
}

impl LogFile {
    /// Opens the audit log to continue after its last valid line. Writes no lines yet.
    pub(in crate::audit) fn open(
        settings: FileSettings,
        key: SigningKey,
        node: &str,
        archive: RotatedFileArchiver,
    ) -> Result<Self, AuditLogError> {
        let found = recovery::inspect_log(&settings.path, &key.public_key())?;
        let id = match found.chain {
            Some(id) => id,
            None => random::array()?,
        };

        let mut log = Self {
            chain: Chain::new(id, found.place, key, node),
            chain_id: id,
            settings,
            open: None,
            reason: match found.chain {
                Some(_) => "started",
                None => "new chain",
            },
            finding: None,
            buffer: Vec::new(),
            is_dirty: false,
            aside: None,
            moved: None,
            device: None,
            has_foreign_change: false,
            syslog: None,
            archive,
        };
        log.resume_existing(&found)
            .map_err(|source| AuditLogError::io("open", &log.settings.path, source))?;

        if found.file.is_some()
            && log.settings.sync != SyncPolicy::Never
            && let Err(error) = unwritten::rewrite_lost_pages(&log.settings.path)
        {
            tracing::warn!(
                file = %log.settings.path.display(),
                "failed to check whether all records in the audit log are on the disk: {error}"
            );
        }

        Ok(log)
    }

    /// Returns the ID of the chain in hexadecimal, a space, and the number of its lines.
    pub(in crate::audit) fn chain_end(&self) -> String {
        format!("{} {}", hex::encode(self.chain_id), self.chain.place.next)
    }

    /// Reports a gap in the next batch, unless the server's previous run has closed this chain.
    pub(in crate::audit) fn check_previous_run(&mut self, closed_chain: &str) {
        // A log from a backup has the same chain, but fewer lines.
        let has_run = closed_chain.split_once(' ').is_some_and(|(id, lines)| {
            id == hex::encode(self.chain_id)
                && lines
                    .parse::<u64>()
                    .is_ok_and(|lines| lines <= self.chain.place.next)
        });

        if !has_run {
            self.finding.get_or_insert(RecoveryFinding {
                lacks_run: true,
                cut_bytes: 0,
                missing: None,
                head: HeadFileState::Agrees,
            });
        }
    }

    /// Returns whether a gap that was found at the start is not in the file yet.
    pub(in crate::audit) fn has_unwritten_finding(&self) -> bool {
        self.finding.is_some()
    }

    /// Exchanges the connection to the syslog server, which gets a copy of each line.
    pub(in crate::audit) fn swap_syslog(&mut self, other: &mut Option<Syslog>) {
        std::mem::swap(&mut self.syslog, other);
    }

    fn resume_existing(&mut self, found: &ExistingLog) -> io::Result<()> {
        let Some(file) = found.file else {
            if found.head != HeadFileState::Missing && found.head != HeadFileState::Agrees {
                self.finding = Some(RecoveryFinding {
                    lacks_run: false,
                    cut_bytes: 0,
                    missing: found.missing,
                    head: found.head,
                });
            }
            return Ok(());
        };

        // If the node crashed after creating the log file but before writing the head file, the log
        // contains only a header.
        let is_new = found.head == HeadFileState::Missing && found.place.next == file.first + 1;
        let is_well = found.missing.is_none() && (found.head == HeadFileState::Agrees || is_new);

        // The head file may lag behind the log.
        self.is_dirty = true;
        if file.end == FileEnding::Closed && is_well {
            self.aside = Some(file.first);
            return Ok(());
        }

        let cut_bytes = match file.end {
            FileEnding::Torn(bytes) => bytes,
            _ => 0,
        };
        self.finding = Some(RecoveryFinding {
            lacks_run: false,
            cut_bytes,
            missing: found.missing,
            head: if is_new {
                HeadFileState::Agrees
            } else {
                found.head
            },
        });

        if matches!(file.end, FileEnding::Closed | FileEnding::Damaged) {
            self.reason = match file.end {
                FileEnding::Damaged => "damaged",
                _ => "started",
            };
            self.aside = Some(file.first);
            return Ok(());
        }

        let mut open = self.open_file()?;
        open.bytes = file.good_bytes;
        open.is_torn = true;
        open.first = file.first;
        self.open = Some(open);
        Ok(())
    }

    pub(in crate::audit) fn public_key(&self) -> [u8; 32] {
        self.chain.public_key()
    }

    /// Returns whether another process has changed, replaced or deleted the file since the last
    /// call.
    pub(in crate::audit) fn take_foreign_change(&mut self) -> bool {
        std::mem::take(&mut self.has_foreign_change)
    }

    /// Returns whether the path leads to a log on another mount than before, which must be opened
    /// as at a start. Writing on would overwrite the head file of that log.
    pub(in crate::audit) fn is_remounted(&self) -> bool {
        let Ok(there) = std::fs::metadata(&self.settings.path) else {
            return false;
        };

        let has_reappeared = self.moved.is_some_and(|(moved, _)| moved == inode(&there));
        let is_elsewhere = self.device.is_some() && self.device != system::device(&there);
        is_elsewhere && there.len() > 0 && !has_reappeared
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
        self.prepare()?;

        let before = self.chain.place;
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        self.preamble(&mut buffer);
        lines(&mut self.chain, &mut buffer);

        let written = self.append(&buffer);
        match written {
            Ok(()) => {
                self.finding = None;
                self.copy_to_syslog(&buffer);
            }
            Err(_) => self.chain.place = before,
        }

        // Release the memory that an unusually large batch has allocated.
        buffer.shrink_to(1 << 20);
        self.buffer = buffer;
        written
    }

    /// Signs any unsigned lines, syncs the audit log if configured to, and updates the head file.
    pub(in crate::audit) fn sync(&mut self) -> io::Result<()> {
        if self.chain.place.unsealed > 0 {
            self.write(Chain::seal)?;
        }
        self.sync_sealed()
    }

    /// Syncs the written data to disk.
    pub(in crate::audit) fn sync_data(&mut self) -> io::Result<()> {
        let Some(open) = &self.open else {
            return match self.aside {
                Some(_) => File::open(&self.settings.path)?.sync_data(),
                None => Ok(()),
            };
        };

        let first = open.first;
        let synced = open.file.sync_data();
        if synced.is_err() {
            // After a failed sync, it is unknown which data the kernel has discarded. Start a new
            // file instead of retrying.
            self.abandon_file("sync failed");
            self.aside = Some(first);
        }

        synced
    }

    /// Preallocates disk space for the audit records of in-flight requests. Returns `false` if
    /// space can't be preallocated.
    pub(in crate::audit) fn reserve(&mut self, mode: Mode) -> io::Result<bool> {
        self.ensure_space(0, mode)
    }

    /// Checks that writing `next` more bytes leaves enough disk space for the cluster storage
    /// (`settings.neighbor`). Without cluster storage, the audit log may fill the disk.
    pub(in crate::audit) fn check_free_space(&mut self, next: u64) -> io::Result<()> {
        if self.settings.neighbor.is_none() {
            return Ok(());
        }
        self.prepare()?;
        self.ensure_space(next, Mode::BestEffort).map(drop)
    }

    fn ensure_space(&mut self, next: u64, mode: Mode) -> io::Result<bool> {
        let Some(open) = &mut self.open else {
            return Ok(false);
        };

        let neighbor = self.settings.neighbor.as_deref();
        open.room
            .ensure(&open.file, (open.bytes, next), mode, neighbor)
    }

    /// Ends the file with a `close` line, so that the next start begins a new file.
    pub(in crate::audit) fn close(&mut self) -> io::Result<()> {
        self.end_file("stopped")?;
        self.sync_sealed()
    }

    fn sync_sealed(&mut self) -> io::Result<()> {
        if !self.is_dirty {
            return Ok(());
        }

        let is_synced = self.settings.sync != SyncPolicy::Never;
        if is_synced {
            self.sync_data()?;
        }

        let name = self.settings.path.file_name().unwrap_or_default();
        let ChainPosition { next, last, .. } = self.chain.place;
        let seq = next.saturating_sub(1);
        let head = self.chain.head(seq, &last, &name.to_string_lossy());
        head::replace(&self.settings.path, &head, is_synced)?;

        self.is_dirty = false;
        Ok(())
    }

    /// Ensures that a usable log file is open. Starts a new file if the current one is too large or
    /// too old, or if another process has moved, deleted or modified it.
    fn prepare(&mut self) -> io::Result<()> {
        if let Some(open) = &self.open {
            let due = open.bytes >= self.settings.rotate_bytes
                || open.since.elapsed() >= self.settings.rotate_age;
            match self.check_path()? {
                PathState::Own if due && open.bytes > 0 && !open.is_torn => {
                    let first = open.first;
                    self.end_file("rotated")?;

                    // The `close` line has been written, so nothing may be appended even if the
                    // head file update fails.
                    let synced = self.sync_sealed();
                    if self.open.is_some() {
                        self.abandon_file("rotated");
                    }
                    self.aside = Some(first);
                    synced?;
                }
                PathState::Own => {}
                PathState::Moved => {
                    tracing::warn!(
                        file = %self.settings.path.display(),
                        "audit log renamed by another process; starting a new file"
                    );
                    self.moved = Some((open.inode, open.first));
                    // The moved file is intact, so try to close it cleanly. Ignore the error: the
                    // next file's header also records why the file was replaced.
                    let _ = self
                        .end_file("moved away")
                        .and_then(|()| self.sync_sealed());
                    self.abandon_file("moved away");
                }
                PathState::Removed => {
                    tracing::error!(
                        file = %self.settings.path.display(),
                        "audit log deleted by another process; its records are lost, starting a \
                         new file"
                    );
                    self.abandon_file("removed");
                    self.has_foreign_change = true;
                }
                PathState::Changed => {
                    tracing::error!(
                        file = %self.settings.path.display(),
                        "audit log modified by another process; renaming the file and starting a \
                         new one"
                    );
                    let first = open.first;
                    self.abandon_file("changed");
                    self.has_foreign_change = true;
                    self.aside = Some(first);
                }
            }
        }

        if self.open.is_none()
            && let Some((moved, first)) = self.moved
            && let Ok(there) = std::fs::metadata(&self.settings.path)
            && inode(&there) == moved
        {
            self.aside = Some(first);
        }

        if let Some(first) = self.aside {
            // Update the head file first. Until the next file has a header, only the head file
            // records where the chain continues.
            self.sync_sealed()?;
            self.rename_to_rotated(first)?;
            self.aside = None;
            self.archive.start_cleanup();
        }

        if self.open.is_none() {
            self.open = Some(self.open_new()?);
        }

        let Some(open) = &mut self.open else {
            return Ok(());
        };
        self.device = open.inode.map(|inode| inode.device);
        if open.is_torn {
            open.truncate_to_valid()?;
        }
        Ok(())
    }

    fn abandon_file(&mut self, reason: &'static str) {
        self.open = None;
        self.reason = reason;
    }

    /// Checks whether the audit log's path still refers to the open file, and whether that file is
    /// unmodified.
    fn check_path(&self) -> io::Result<PathState> {
        let Some(open) = &self.open else {
            return Ok(PathState::Own);
        };

        let there = match std::fs::metadata(&self.settings.path) {
            Ok(there) => Some(there),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };

        if let Some(there) = &there
            && inode(there) == open.inode
        {
            let is_changed =
                there.len() < open.bytes || (there.len() > open.bytes && !open.is_torn);
            return Ok(if is_changed {
                PathState::Changed
            } else {
                PathState::Own
            });
        }

        if !system::is_deleted(&open.file.metadata()?) {
            return Ok(PathState::Moved);
        }

        // Editors such as `sed -i` replace the file with an edited copy.
        if there.is_some_and(|there| there.is_file() && there.len() > 0) {
            Ok(PathState::Changed)
        } else {
            Ok(PathState::Removed)
        }
    }

    /// Starts a new file. Fails instead of overwriting an unrelated file at the same path.
    fn open_new(&self) -> io::Result<OpenFile> {
        let open = self.open_file()?;
        if open.is_torn && !is_torn_start(&self.settings.path)? {
            let message = "another file has the name of the audit log; move that file away";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
        }
        Ok(open)
    }

    /// Opens or creates the file at the audit log's path.
    fn open_file(&self) -> io::Result<OpenFile> {
        let path = &self.settings.path;
        let file =
            system::open_with_mode(OpenOptions::new().append(true).create(true), path, 0o640)?;
        let metadata = file.metadata()?;

        if self.settings.sync != SyncPolicy::Never {
            sync_directory(parent_of(path))?;
        }

        Ok(OpenFile {
            inode: inode(&metadata),
            is_torn: metadata.len() > 0,
            file,
            bytes: 0,
            first: self.chain.place.next,
            since: Instant::now(),
            room: Preallocation::default(),
        })
    }

    /// Appends a header if the log file is new, and a `recovered` line if the audit log was unclean
    /// at startup.
    fn preamble(&mut self, buffer: &mut Vec<u8>) {
        let is_new = self.open.as_ref().is_none_or(|open| open.bytes == 0);
        if is_new {
            let first = self.chain.place.next;
            self.chain.header(buffer, self.reason);
            if let Some(open) = &mut self.open {
                open.first = first;
            }
        }

        let Some(finding) = &self.finding else { return };
        self.chain
            .append_signed(buffer, LineType::Recovered, |out| {
                line::number_field(out, "cut_bytes", finding.cut_bytes);
                if let Some((from, to)) = finding.missing {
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
                if finding.lacks_run {
                    line::text_field(out, "cause", line::UNRECORDED_RUN);
                }
            });
    }

    fn append(&mut self, buffer: &[u8]) -> io::Result<()> {
        let Some(open) = &mut self.open else {
            return Ok(());
        };
        if buffer.is_empty() {
            return Ok(());
        }

        if let Err(error) = open.file.write_all(buffer) {
            open.is_torn = true;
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
        if self.open.as_ref().is_none_or(|open| open.bytes == 0) {
            return Ok(());
        }

        if let Some(open) = &mut self.open
            && open.is_torn
        {
            open.truncate_to_valid()?;
        }

        let before = self.chain.place;
        let mut buffer = Vec::new();
        self.chain.close(&mut buffer, reason);
        if let Err(error) = self.append(&buffer) {
            self.chain.place = before;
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

    /// Renames the current audit log file to its rotated name.
    fn rename_to_rotated(&self, first: u64) -> io::Result<()> {
        // Sequence numbers restart with a new hash chain. Number its files after those of the
        // former chain, which they would otherwise overwrite. The cleanup also deletes the lowest
        // numbers first.
        let highest = highest_rotated_number(&self.settings.path)?;
        let number = highest.map_or(first, |highest| first.max(highest.saturating_add(1)));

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
pub(in crate::audit) fn rotated_name(path: &Path, number: u64) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{number:016}"));
    PathBuf::from(name)
}

/// Returns whether the file contains only an incomplete first line, left by a failed write.
fn is_torn_start(path: &Path) -> io::Result<bool> {
    let mut start = Vec::new();
    File::open(path)?
        .take(TORN_START_BYTES)
        .read_to_end(&mut start)?;

    let is_short = start.len() < usize::try_from(TORN_START_BYTES).unwrap_or(usize::MAX);
    let begins = start.starts_with(b"{\"seq\":") || b"{\"seq\":".starts_with(&start);
    Ok(is_short && begins && !start.contains(&b'\n'))
}

#[cfg(test)]
mod tests {
    use crate::audit::tests::{TestLog, write};
    use crate::audit::verify::Problem;

    /// Simulates two crashes during rotation. The first occurs between the `close` line and the
    /// head file update, the second before the new file's header is written.
    #[test]
    fn the_chain_continues_after_a_kill_at_any_step_of_a_rotation() {
        let log = TestLog::new();
        let mut file = log.open();
        write(&mut file, 0..2);
        let head = log.head();
        file.close().expect("ended");
        log.put_head(&head);
        assert_eq!(log.verify().finding, None);
        for number in 1..3 {
            let mut file = log.open();
            file.prepare().expect("a new file");
            drop(file);
            assert_eq!(log.text(), b"", "no header yet");
            assert_eq!(log.verify().finding, None, "kill {number}");
        }
        let mut file = log.open();
        write(&mut file, 2..3);
        file.close().expect("ended");
        let report = log.verify();
        assert_eq!((report.finding, report.requests), (None, 9));
        // Verification detects a file that was emptied.
        log.put(b"");
        let finding = log.verify().finding.expect("a finding");
        assert_eq!(finding.problem, Problem::CutOff);
    }
}
