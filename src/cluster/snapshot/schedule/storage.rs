//! The operations that a directory and a bucket offer for scheduled snapshots. All of them block.

use std::fmt::Display;
use std::io;

use keswick_base::os::os_error;
use keswick_keystore::bucket::ObjectEncryption;
use keswick_state_machine::State;
use keswick_wire::diagnosis::SnapshotState;

use crate::root_key::seals::RecordSealer;
use crate::snapshot::open::{OpenSnapshotError, OpenedSnapshot};
use crate::snapshot::save::SaveSnapshotError;

/// Why a directory or bucket has not stored a snapshot.
#[derive(Debug, thiserror::Error)]
pub(super) enum StorageError {
    #[error("{}", os_error::reason(.0))]
    Io(#[from] io::Error),
    #[error(transparent)]
    Write(#[from] SaveSnapshotError),
    #[error("the file differs from what was written; check the disk: {0}")]
    Verification(OpenSnapshotError),
}

/// An entry in the listing of a [`SnapshotStorage`].
#[derive(Clone)]
pub(super) struct StoredFile {
    pub(super) name: String,
    pub(super) bytes: u64,
    pub(super) state: SnapshotState,
}

/// The result of decrypting a file that the storage has delivered.
pub(super) type FileContent = Result<OpenedSnapshot, OpenSnapshotError>;

/// A directory or a bucket. It displays its kind and location, for messages.
pub(super) trait SnapshotStorage: Display + Send + Sync {
    /// Returns the path or URL of the file `name`.
    fn path_of(&self, name: &str) -> String;

    /// Lists the files whose names start with `prefix`.
    fn list(&self, prefix: &str) -> io::Result<Vec<StoredFile>>;

    /// Writes the file `name` with `state`. The file is listed as verified only after it was read
    /// back.
    fn add(&self, name: &str, state: &State, seals: &RecordSealer) -> Result<(), StorageError>;

    /// Reads and decrypts the file `name`. Also returns how an object store has encrypted it.
    /// Records that `similar` has too take no memory.
    fn open(
        &self,
        name: &str,
        similar: &State,
        seals: &RecordSealer,
    ) -> io::Result<(FileContent, ObjectEncryption)>;

    /// Gives the file `name` a `state` in which it is never removed. Returns the name that the file
    /// has afterwards.
    fn keep(&self, name: &str, state: SnapshotState) -> io::Result<String>;

    /// Removes the file `name`.
    fn remove(&self, name: &str) -> io::Result<()>;
}

/// Checks that the `content` of a new file is the state that was `written`.
pub(super) fn check_read_back(content: FileContent, written: &State) -> Result<(), StorageError> {
    match content {
        Ok(read) if read.state() == written => Ok(()),
        Ok(_) => Err(StorageError::Verification(OpenSnapshotError::Contradiction)),
        Err(error) => Err(StorageError::Verification(error)),
    }
}
