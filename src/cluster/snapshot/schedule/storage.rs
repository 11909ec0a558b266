//! The operations that a directory and a bucket offer for scheduled snapshots. All of them block.
//!
//! Reading a file must not double the node's memory. Records that equal those of the node's state
//! are therefore *shared* with it, and take no memory. A file with too many other records is read
//! in parts, one at a time.

use std::fmt::Display;
use std::io;

use keswick_base::os::os_error;
use keswick_keystore::bucket::ObjectEncryption;
use keswick_state_machine::State;
use keswick_state_machine::image::{ImageError, PARTS, Selection};
use keswick_wire::diagnosis::SnapshotState;

use crate::root_key::seals::RecordSealer;
use crate::snapshot::open::OpenSnapshotError;
use crate::snapshot::save::SaveSnapshotError;

/// Lower bound of the memory limit in [`inspect_in_parts`], so that a small file is always read in
/// one piece.
const UNSHARED_BYTES_MIN: u64 = 4 << 20;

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
pub(super) type FileContent = Result<State, OpenSnapshotError>;

/// A directory or a bucket. It displays its kind and location, for messages.
pub(super) trait SnapshotStorage: Display + Send + Sync {
    /// Returns the path or URL of the file `name`.
    fn path_of(&self, name: &str) -> String;

    /// Lists the files whose names start with `prefix`.
    fn list(&self, prefix: &str) -> io::Result<Vec<StoredFile>>;

    /// Writes the file `name` with `state`. The file is listed as verified only after it was read
    /// back.
    fn add(&self, name: &str, state: &State, seals: &RecordSealer) -> Result<(), StorageError>;

    /// Reads and decrypts the records of the file `name` that `selection` chooses. Also returns how
    /// an object store has encrypted the file. To save memory, the result shares equal records with
    /// the state `similar`.
    ///
    /// The outer error means that the storage has not delivered the file. The error in
    /// `FileContent` means that the delivered file can't be opened.
    fn open(
        &self,
        name: &str,
        similar: &State,
        selection: Selection,
        seals: &RecordSealer,
    ) -> io::Result<(FileContent, ObjectEncryption)>;

    /// Marks the file `name` so that it is never removed. `mark` gives the reason: `LostKeys` if
    /// the file has keys that the cluster has lost, or `Unverified` if that can't be ruled out.
    /// Returns the name that the file has afterwards.
    fn keep(&self, name: &str, mark: SnapshotState) -> io::Result<String>;

    /// Removes the file `name`.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Returns how many bytes must be freed before a new file of `bytes` fits. The file must leave
    /// the node's disk reserve free, and enough space for the database to grow by
    /// `database_growth`. Returns 0 unless the storage is on the disk of the data directory.
    fn missing_bytes(&self, _bytes: u64, _database_growth: u64) -> u64 {
        0
    }
}

/// Why [`inspect_in_parts`] has failed.
#[derive(Debug)]
pub(super) enum InspectError {
    /// The storage has not delivered the file.
    NotDelivered(io::Error),
    /// The delivered file can't be decrypted, or is invalid.
    NotOpened(OpenSnapshotError),
}

impl InspectError {
    /// Converts the error for a caller that treats both causes alike.
    pub(super) fn into_open_error(self) -> OpenSnapshotError {
        match self {
            Self::NotDelivered(error) => OpenSnapshotError::Io(error),
            Self::NotOpened(error) => error,
        }
    }
}

/// Reads the file `name`, and passes its content to `inspect`, together with the way in which an
/// object store has encrypted it.
///
/// A file that differs much from the `current` state, as all do after a root key rotation, would
/// double the node's memory. Such a file is read several times, and inspected in parts. Returns the
/// result of `inspect` for each part.
pub(super) fn inspect_in_parts<T>(
    storage: &dyn SnapshotStorage,
    name: &str,
    current: &State,
    seals: &RecordSealer,
    inspect: impl Fn(&State, &ObjectEncryption) -> T,
) -> Result<Vec<T>, InspectError> {
    let read = |selection: Selection| -> Result<T, InspectError> {
        let (content, encryption) = storage
            .open(name, current, selection, seals)
            .map_err(InspectError::NotDelivered)?;
        let saved = content.map_err(|error| match error {
            // A read that the node has abandoned says nothing about the file.
            OpenSnapshotError::Io(error) if error.kind() == io::ErrorKind::OutOfMemory => {
                InspectError::NotDelivered(error)
            }
            error => InspectError::NotOpened(error),
        })?;
        Ok(inspect(&saved, &encryption))
    };

    // Try to read the whole file, within the memory that one part of the state would need.
    let limit = UNSHARED_BYTES_MIN.max(current.peak_memory_bytes() / PARTS);
    match read(Selection::AllWithin(limit)) {
        Ok(result) => Ok(vec![result]),
        Err(InspectError::NotOpened(OpenSnapshotError::Image(ImageError::TooDifferent))) => {
            (0..PARTS).map(Selection::Part).map(read).collect()
        }
        Err(error) => Err(error),
    }
}

/// Checks that the `content` of a new file is the state that was `written`.
pub(super) fn check_read_back(content: FileContent, written: &State) -> Result<(), StorageError> {
    match content {
        Ok(read) if read == *written => Ok(()),
        Ok(_) => Err(StorageError::Verification(OpenSnapshotError::Contradiction)),
        Err(error) => Err(StorageError::Verification(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::memory_watch::MemoryWatch;
    use crate::snapshot::schedule::directory::SnapshotDirectory;
    use crate::test_samples::{bootstrapped, cluster, record_sealer};

    #[test]
    fn only_a_file_that_differs_much_from_the_state_is_read_in_parts() {
        let folder = tempfile::tempdir().expect("a folder");
        let directory = SnapshotDirectory {
            path: folder.path().to_owned(),
            data: folder.path().to_owned(),
            node: 1,
            watch: MemoryWatch::default(),
        };
        let seals = record_sealer(&[1]);
        // Together, these keys exceed `UNSHARED_BYTES_MIN`.
        let (key_count, key_bytes) = (400, 14_000);
        let saved = cluster(&seals, key_count, key_bytes).for_snapshot();
        directory.add("file", &saved, &seals).expect("written");

        let keys_by_part = |current: &State| {
            let count = |part: &State, _encryption: &_| part.counts().keys;
            inspect_in_parts(&directory, "file", current, &seals, count).expect("a valid file")
        };
        assert_eq!(keys_by_part(&saved), [400]);

        // An empty state shares nothing with the file, so each part has only a fraction of the
        // keys.
        let counts = keys_by_part(&bootstrapped(&seals));
        assert!(counts.iter().sum::<usize>() == 400 && counts.iter().all(|count| *count < 100));

        let digest_of = |part: &State, _encryption: &_| part.restored_digest();
        let parts = inspect_in_parts(&directory, "file", &bootstrapped(&seals), &seals, digest_of);
        let mut parts = parts.expect("a valid file").into_iter();
        let mut digest = parts.next().expect("a part");
        parts.for_each(|part| digest.add_part(part));
        assert_eq!(digest, saved.restored_digest());
    }
}
