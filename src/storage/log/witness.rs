//! The *witness file*, which records outside the database the vote and the last entry that the
//! database must have.
//!
//! sled treats corruption in its file as the end of the data and opens without the rest, or opens
//! empty if the file is missing. A node that has lost its vote or acknowledged entries would break
//! the guarantees of Raft, so it must not start.
//!
//! The file is overwritten in place after each fsync of the log or the vote, but is only synced
//! when the log gets shorter. On disk it may therefore lag behind the database, but is never ahead
//! of it.
//!
//! The file also records the ID of the last committed entry. A write to this file survives a killed
//! process immediately, whereas a write to the database would need an fsync. Without that ID, a
//! node that was killed could treat committed entries as replaceable.
//!
//! ```text
//! first half: length of the content (2, big endian) ‖ content: `state_machine::codec` of
//! `WitnessRecord` ‖ SHA-256 of both ‖ zeros up to 256 bytes second half: the same with the
//! committed `LogId`, or zeros ```
//!
//! The file has nothing to do with a witness member, which Keswick doesn't have.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

use keswick_base::os::system::{self, FileExt as _};
use keswick_state_machine::codec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::dir::{self, DirError};
use crate::error::DbError;
use crate::types::{LOWEST_LOG_ID, LogId, Vote};

/// Size of each of the two parts of the file. Both fit in one sector, which a disk writes
/// atomically.
const PART_BYTES: usize = 256;

const FILE_BYTES: usize = 2 * PART_BYTES;

const DIGEST_BYTES: usize = 32;

/// The vote and the last entry that a node has acknowledged and must not lose.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct WitnessRecord {
    /// The node's vote.
    pub(crate) vote: Option<Vote>,
    /// ID of the node's last log entry, even if that entry has been applied and purged.
    pub(crate) last: Option<LogId>,
}

/// The open witness file.
pub(crate) struct WitnessFile {
    file: File,
    /// Vote and last log ID read from the file when it was opened.
    record: WitnessRecord,
    /// Committed log ID read from the file when it was opened.
    committed: Option<LogId>,
}

impl WitnessFile {
    /// Opens the witness file at `path`, or creates an empty one.
    pub(crate) fn open(path: &Path) -> Result<Self, DirError> {
        if !path.try_exists().map_err(dir::to_dir_error("open", path))? {
            dir::replace_file(path, &[0; FILE_BYTES])?;
        }

        let result = system::open_with_mode(OpenOptions::new().read(true).write(true), path, 0o600)
            .and_then(|file| {
                let record = read(&file, 0)?.unwrap_or_default();
                let committed = read(&file, PART_BYTES)?;
                Ok(Self {
                    file,
                    record,
                    committed,
                })
            });
        result.map_err(|source| DirError::Io {
            action: "open",
            path: path.to_owned(),
            source,
        })
    }

    /// Returns the vote and the last log ID that the database must have when it is opened.
    pub(crate) fn record(&self) -> WitnessRecord {
        self.record
    }

    /// Durably lowers the requirement to `remaining`, so that a database that has lost log entries
    /// can be opened.
    pub(crate) fn accept_loss(&mut self, remaining: WitnessRecord) -> Result<(), DbError> {
        self.record = remaining;
        self.rewind(&remaining)
    }

    /// Checks that the database has not lost data. Its vote and last log ID must be at least as new
    /// as those in the witness file.
    pub(crate) fn check(&self, found: &WitnessRecord) -> Result<(), DbError> {
        // In these comparisons, `None` is older than any vote or log ID, so an empty witness file
        // requires nothing.
        if found.vote < self.record.vote {
            return Err(DbError::Damaged(
                "a vote cast by this node is missing".to_owned(),
            ));
        }
        if found.last < self.record.last {
            return Err(DbError::Damaged(format!(
                "log entries acknowledged by this node are missing, up to {}",
                self.record.last.unwrap_or(LOWEST_LOG_ID)
            )));
        }
        Ok(())
    }

    /// Writes the vote and last log ID to the witness file, without syncing. Both must already be
    /// durable in the database.
    pub(crate) fn advance(&self, record: &WitnessRecord) -> Result<(), DbError> {
        self.write(record, 0)
    }

    /// Returns the committed log ID that was read when the witness file was opened.
    pub(crate) fn committed(&self) -> Option<LogId> {
        self.committed
    }

    /// Records that the entries up to `log_id` are committed. Doesn't sync.
    pub(crate) fn record_committed(&self, log_id: &LogId) -> Result<(), DbError> {
        self.write(log_id, PART_BYTES)
    }

    /// Overwrites the half of the file that starts at `offset` with `value`. Doesn't sync.
    fn write<T: Serialize>(&self, value: &T, offset: usize) -> Result<(), DbError> {
        let content =
            codec::encode(value).map_err(DbError::codec("the integrity file 'witness'"))?;
        // The two bytes of the length, the content and the digest must fit into one half.
        let length = u16::try_from(content.len())
            .ok()
            .filter(|length| 2 + usize::from(*length) + DIGEST_BYTES <= PART_BYTES)
            .ok_or(DbError::TooLarge {
                bytes: content.len(),
            })?;

        let mut bytes = length.to_be_bytes().to_vec();
        bytes.extend_from_slice(&content);
        let digest = Sha256::digest(&bytes);
        bytes.extend_from_slice(&digest);
        bytes.resize(PART_BYTES, 0);

        self.file
            .write_all_at(&bytes, offset as u64)
            .map_err(DbError::io("write the integrity file 'witness'"))
    }

    /// Writes and syncs a vote and last log ID that may be older than the current ones. Call this
    /// before truncating the log: after a crash, the file must not require entries that were
    /// removed on purpose.
    pub(crate) fn rewind(&self, record: &WitnessRecord) -> Result<(), DbError> {
        self.advance(record)?;
        self.file
            .sync_data()
            .map_err(DbError::io("sync the integrity file 'witness'"))
    }
}

/// Reads one half of the witness file, or returns `None` if it is empty or undecodable. This is not
/// an error, because the witness file is only an extra safeguard.
fn read<T: DeserializeOwned>(file: &File, offset: usize) -> io::Result<Option<T>> {
    let mut bytes = [0; PART_BYTES];
    let mut filled = 0;
    while filled < PART_BYTES {
        match file.read_at(&mut bytes[filled..], (offset + filled) as u64)? {
            0 => break,
            read => filled += read,
        }
    }

    if bytes == [0; PART_BYTES] {
        return Ok(None);
    }

    match content(&bytes).map(codec::decode) {
        Some(Ok(value)) => return Ok(Some(value)),
        // Only warn: the database has its own checks for data from another version.
        Some(Err(error)) => tracing::warn!(
            "integrity file 'witness' was written by another version of this program ({error}); \
             starting without the check for lost log entries"
        ),
        None => {
            tracing::warn!(
                "integrity file 'witness' is corrupted; starting without the check for lost log \
                 entries"
            );
        }
    }
    Ok(None)
}

/// Returns the content of a part, or `None` if its digest doesn't match.
fn content(bytes: &[u8; PART_BYTES]) -> Option<&[u8]> {
    let (length, rest) = bytes.split_first_chunk::<2>()?;
    let length = usize::from(u16::from_be_bytes(*length));
    let content = rest.get(..length)?;
    let digest = rest.get(length..length + DIGEST_BYTES)?;

    let expected = Sha256::digest(bytes.get(..2 + length)?);
    (digest == expected.as_slice()).then_some(content)
}

#[cfg(test)]
mod tests {
    use crate::types::new_log_id;

    use super::*;

    fn read_record(path: &Path) -> WitnessRecord {
        WitnessFile::open(path).expect("open").record
    }

    #[test]
    fn the_witness_file_persists_and_is_ignored_if_corrupted() {
        let folder = tempfile::tempdir().expect("folder");
        let path = folder.path().join("witness");
        let witness = WitnessFile::open(&path).expect("new");
        assert_eq!(witness.record, WitnessRecord::default());
        let record = WitnessRecord {
            vote: Some(Vote::new(7, u64::MAX)),
            last: Some(new_log_id(7, u64::MAX, u64::MAX)),
        };
        witness.advance(&record).expect("write");
        assert_eq!(read_record(&path), record);
        let committed = new_log_id(u64::MAX, u64::MAX, u64::MAX);
        witness.record_committed(&committed).expect("write");
        witness.rewind(&WitnessRecord::default()).expect("write");
        assert_eq!(read_record(&path), WitnessRecord::default());
        let reopened = WitnessFile::open(&path).expect("open");
        assert_eq!(reopened.committed(), Some(committed));
        witness.advance(&record).expect("write");
        let mut bytes = std::fs::read(&path).expect("read");
        bytes[3] ^= 1;
        std::fs::write(&path, bytes).expect("write");
        assert_eq!(read_record(&path), WitnessRecord::default());
        std::fs::write(&path, []).expect("write");
        assert_eq!(read_record(&path), WitnessRecord::default());
    }

    #[test]
    fn an_inaccessible_witness_file_is_not_replaced() {
        let folder = tempfile::tempdir().expect("folder");
        let path = folder.path().join("witness");
        std::os::unix::fs::symlink(&path, &path).expect("a loop");
        assert!(WitnessFile::open(&path).is_err());
        assert!(path.is_symlink());
    }
}
