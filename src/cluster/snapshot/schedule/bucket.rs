//! Stores scheduled snapshots in a bucket.
//!
//! [`crate::snapshot::bucket`] explains the state objects beside them.

use std::fmt;
use std::io::{self, Read, Write};
use std::sync::Arc;

use keswick_crypto::at_rest::Keyring;
use keswick_http_client::RemoteError;
use keswick_keystore::bucket::{Bucket, ObjectEncryption, ObjectWriter};
use keswick_state_machine::State;
use keswick_state_machine::image::Selection;
use keswick_wire::diagnosis::SnapshotState;
use tokio::runtime::Handle;

use super::storage::{FileContent, SnapshotStorage, StorageError, StoredFile, check_read_back};
use crate::root_key::seals::RecordSealer;
use crate::snapshot::bucket::{list_snapshots, read_object, state_object_name};
use crate::snapshot::memory_watch::MemoryWatch;
use crate::snapshot::open::read_selection;
use crate::snapshot::save::write_snapshot;

/// A bucket with a blocking interface.
pub(super) struct SnapshotBucket {
    pub(super) bucket: Arc<dyn Bucket>,
    /// Runtime that drives the bucket's connections. Signing the requests and encrypting the
    /// snapshot happen on the calling thread instead.
    pub(super) runtime: Handle,
    pub(super) watch: MemoryWatch,
}

impl SnapshotBucket {
    fn run<T>(&self, request: impl Future<Output = Result<T, RemoteError>>) -> io::Result<T> {
        self.runtime
            .block_on(self.watch.wait_for(request))?
            .map_err(io::Error::other)
    }

    fn mark(&self, name: &str, state: SnapshotState) -> io::Result<()> {
        let marker = state_object_name(name, state);
        self.run(self.bucket.put(&marker, Vec::new().into()))
    }

    /// Writes a snapshot of `state` to the object `name`, and aborts the upload after an error.
    fn upload(&self, name: &str, state: &State, seals: &RecordSealer) -> Result<(), StorageError> {
        let mut output = BlockingWriter {
            bucket: self,
            writer: ObjectWriter::new(&*self.bucket, name),
        };
        write_snapshot(state, Keyring::clone(&seals.keyring()), &mut output)
            .map_err(StorageError::from)
            .and_then(|()| Ok(self.run(output.writer.finish())?))
            .inspect_err(|_| self.runtime.block_on(output.writer.abort()))
    }
}

impl fmt::Display for SnapshotBucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "bucket '{}'", self.bucket.url())
    }
}

impl SnapshotStorage for SnapshotBucket {
    fn path_of(&self, name: &str) -> String {
        format!("{}{name}", self.bucket.url())
    }

    fn list(&self, prefix: &str) -> io::Result<Vec<StoredFile>> {
        let objects = self.run(list_snapshots(&*self.bucket, prefix))?.into_iter();
        let files = objects.map(|(object, state)| StoredFile {
            name: object.name,
            bytes: object.bytes,
            state,
        });
        Ok(files.collect())
    }

    fn add(&self, name: &str, state: &State, seals: &RecordSealer) -> Result<(), StorageError> {
        self.upload(name, state, seals)?;

        // Read the object back, and mark it as verified only if it matches `state`.
        let content = self
            .open(name, state, Selection::All, seals)
            .map_err(StorageError::from);
        let verified = content.and_then(|(content, _)| check_read_back(content, state));
        // Delete an object that has failed the check. Ignore the error of that deletion: an object
        // without a state object doesn't count as a backup, and a later cleanup removes it.
        verified.inspect_err(|_| drop(self.run(self.bucket.delete(name))))?;

        Ok(self.mark(name, SnapshotState::Verified)?)
    }

    fn open(
        &self,
        name: &str,
        similar: &State,
        selection: Selection,
        seals: &RecordSealer,
    ) -> io::Result<(FileContent, ObjectEncryption)> {
        read_object(&*self.bucket, name, &self.runtime, |input| {
            read_selection(WatchedReader(input, &self.watch), similar, selection, seals)
        })
    }

    fn keep(&self, name: &str, mark: SnapshotState) -> io::Result<String> {
        self.mark(name, mark).map(|()| name.to_owned())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        // Delete the state object first, because after an interruption the next cleanup would find
        // a leftover snapshot, but not a leftover state object.
        let marker = state_object_name(name, SnapshotState::Verified);
        self.run(self.bucket.delete(&marker))?;
        self.run(self.bucket.delete(name))
    }
}

/// A download that ends when the snapshot must give up. Each of its requests has a time limit.
struct WatchedReader<'a, R>(R, &'a MemoryWatch);

impl<R: Read> Read for WatchedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1.check()?;
        self.0.read(buffer)
    }
}

/// Adapts an [`ObjectWriter`] to [`Write`].
struct BlockingWriter<'a> {
    bucket: &'a SnapshotBucket,
    writer: ObjectWriter<'a>,
}

impl Write for BlockingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bucket
            .run(self.writer.write(bytes))
            .map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
