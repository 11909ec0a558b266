//! Opens the audit log at the start of a server, and continues after its last valid line. Notes
//! any damage or gap, which the first write then reports.
//!
//! The lines of a log form a hash chain with a random ID, which continues across files and
//! restarts. The head file shows whether the end of the log was lost. Damage or a gap is stored as
//! a finding, and is written as a `recovered` line.
//!
//! Each file begins with a header line, which says why the file was started. A *log rotation*
//! renames the file after the sequence number of that header (`header_seq`), and starts the next
//! file.

use std::io;

use keswick_base::os::unwritten;
use keswick_crypto::random;
use keswick_crypto::signature::SigningKey;

use super::{LogFile, RecoveryFinding};
use crate::audit::error::AuditLogError;
use crate::audit::file::archive::RotatedFileArchiver;
use crate::audit::file::recovery::{self, ExistingLog, FileEnding, HeadFileState};
use crate::audit::format::chain::Chain;
use crate::audit::settings::{FileSettings, SyncPolicy};

impl LogFile {
    /// Opens the audit log to continue after its last valid line. Writes no lines yet.
    pub(in crate::audit) fn open(
        settings: FileSettings,
        key: SigningKey,
        node: &str,
        archive: RotatedFileArchiver,
    ) -> Result<Self, AuditLogError> {
        let existing = recovery::inspect_log(&settings.path, &key.public_key())?;
        let id = match existing.chain {
            Some(id) => id,
            None => random::array()?,
        };

        let mut log = Self {
            chain: Chain::new(id, existing.position, key, node),
            chain_id: id,
            settings,
            open: None,
            next_header_reason: match existing.chain {
                Some(_) => "started",
                None => "new chain",
            },
            finding: None,
            buffer: Vec::new(),
            is_dirty: false,
            pending_rotation: None,
            moved: None,
            device: None,
            has_foreign_change: false,
            syslog: None,
            archive,
        };
        log.resume_existing(&existing)
            .map_err(|source| AuditLogError::io("open", &log.settings.path, source))?;

        // After a failed write of the previous run, the page cache may have lines that the disk
        // lacks. Write them again before the chain builds on them.
        if existing.file.is_some()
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

    /// Describes where the chain ends, as `ID LINES`: its ID in hexadecimal and its number of
    /// lines.
    pub(in crate::audit) fn chain_end(&self) -> String {
        format!(
            "{} {}",
            hex::encode(self.chain_id),
            self.chain.position.next
        )
    }

    /// Stores a finding if this log lacks lines of the server's previous run. The next write
    /// reports it.
    ///
    /// `previous_end` is the [`Self::chain_end`] of that run, or `None` if the run left no complete
    /// log.
    pub(in crate::audit) fn check_previous_run(&mut self, previous_end: Option<&str>) {
        let has_all_lines = previous_end.is_some_and(|end| self.reaches(end));
        // A log has at most one finding, and damage takes precedence.
        let is_damaged = self.finding.is_some();
        if has_all_lines || is_damaged {
            return;
        }

        self.finding = Some(RecoveryFinding {
            lacks_previous_run: true,
            cut_bytes: 0,
            missing_lines: None,
            head: HeadFileState::Agrees,
        });
    }

    /// Returns whether this log has all lines up to `chain_end`, a result of [`Self::chain_end`].
    fn reaches(&self, chain_end: &str) -> bool {
        let Some((id, lines)) = chain_end.split_once(' ') else {
            return false;
        };
        let Ok(lines) = lines.parse::<u64>() else {
            return false;
        };

        // The ID is not enough: a log from a backup has the same chain, but fewer lines.
        id == hex::encode(self.chain_id) && lines <= self.chain.position.next
    }

    /// Returns whether the `recovered` line about a finding has yet to be written.
    pub(in crate::audit) fn is_recovered_line_pending(&self) -> bool {
        self.finding.is_some()
    }

    /// Decides whether to append to the existing file or to rotate it, and notes any damage.
    fn resume_existing(&mut self, existing: &ExistingLog) -> io::Result<()> {
        let Some(file) = existing.file else {
            // There is no current file to continue, which is normal for a new log or after an
            // interrupted rotation. Only a bad head file shows damage.
            if matches!(
                existing.head,
                HeadFileState::Invalid | HeadFileState::Contradicts
            ) {
                self.finding = Some(RecoveryFinding {
                    lacks_previous_run: false,
                    cut_bytes: 0,
                    missing_lines: existing.missing_lines,
                    head: existing.head,
                });
            }
            return Ok(());
        };

        // A missing head file is no damage if the log contains only a header: the node has crashed
        // after creating the log file, but before writing the head file.
        let has_only_header = existing.position.next == file.header_seq + 1;
        let head = match existing.head {
            HeadFileState::Missing if has_only_header => HeadFileState::Agrees,
            head => head,
        };

        // The head file may lag behind the log, so have the next sync rewrite it.
        self.is_dirty = true;

        // A file that was closed cleanly needs no `recovered` line. Nothing may follow its `close`
        // line, so the first write rotates it.
        let is_intact = existing.missing_lines.is_none() && head == HeadFileState::Agrees;
        let was_closed_cleanly = file.end == FileEnding::Closed && is_intact;
        if was_closed_cleanly {
            self.pending_rotation = Some(file.header_seq);
            return Ok(());
        }

        let cut_bytes = match file.end {
            FileEnding::Torn(bytes) => bytes,
            _ => 0,
        };
        self.finding = Some(RecoveryFinding {
            lacks_previous_run: false,
            cut_bytes,
            missing_lines: existing.missing_lines,
            head,
        });

        match file.end {
            FileEnding::Closed => {
                self.next_header_reason = "started";
                self.pending_rotation = Some(file.header_seq);
            }
            FileEnding::Damaged => {
                self.next_header_reason = "damaged";
                self.pending_rotation = Some(file.header_seq);
            }
            // Continue in the same file. The next write first cuts off an incomplete last line.
            FileEnding::Open | FileEnding::Torn(_) => {
                let mut open = self.open_file()?;
                // `has_invalid_tail` makes that write truncate the file to `bytes`. This changes
                // nothing if the last line is complete.
                open.bytes = file.good_bytes;
                open.has_invalid_tail = true;
                open.header_seq = file.header_seq;
                self.open = Some(open);
            }
        }
        Ok(())
    }
}
