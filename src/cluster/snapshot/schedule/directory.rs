//! Stores scheduled snapshots in a directory.
//!
//! ```text
//! NAME              a verified file
//! NAME.lost-keys    has keys that the cluster lacks
//! NAME.unverified   can't be compared with the cluster
//! .kes-NODE.tmp     the file that a node is writing
//! ```

use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

use keswick_base::disk_budget::{DiskBudget, DiskUse};
use keswick_base::os::atomic_file::sync_directory;
use keswick_base::os::device::share_space;
use keswick_base::os::{image_volume, system};
use keswick_crypto::at_rest::Keyring;
use keswick_keystore::bucket::ObjectEncryption;
use keswick_state_machine::State;
use keswick_state_machine::image::Selection;
use keswick_storage::NodeId;
use keswick_storage::growth::headroom_for_table;
use keswick_wire::diagnosis::SnapshotState;

use super::storage::{FileContent, SnapshotStorage, StorageError, StoredFile, check_read_back};
use crate::root_key::seals::RecordSealer;
use crate::snapshot::memory_watch::MemoryWatch;
use crate::snapshot::open::read_selection;
use crate::snapshot::save::write_snapshot;

/// Size of each read of a file.
const READ_BYTES: usize = 1 << 20;

/// A directory, which several nodes may share. Its file system may hang, so each call to that goes
/// through [`MemoryWatch::run`].
#[derive(Clone)]
pub(super) struct SnapshotDirectory {
    pub(super) path: PathBuf,
    /// The node's data directory.
    pub(super) data: PathBuf,
    pub(super) node: NodeId,
    pub(super) watch: MemoryWatch,
}

impl SnapshotDirectory {
    /// Runs `operation` with this directory and `name`, see [`MemoryWatch::run`].
    fn run<T: Send + 'static>(
        &self,
        name: &str,
        operation: impl FnOnce(Self, &str) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (directory, name) = (self.clone(), name.to_owned());
        self.watch.run(move || operation(directory, &name))
    }

    /// Writes a snapshot of `state` to the file `name`, syncs it, and checks it by reading it back.
    fn write_verified(
        &self,
        name: &str,
        state: &State,
        seals: &RecordSealer,
    ) -> Result<(), StorageError> {
        let mut output = self.run(name, Self::create)?;
        write_snapshot(state, Keyring::clone(&seals.keyring()), &mut output)?;
        self.watch.run(move || {
            output.file.sync_all()?;
            // Drop the cached pages, so that the verification reads the disk.
            system::drop_cached_pages(&output.file, 0, None);
            Ok(())
        })?;

        let (content, _encryption) = self.open(name, state, Selection::All, seals)?;
        check_read_back(content, state)
    }

    /// Creates the file `name`, replacing a leftover one.
    fn create(self, name: &str) -> io::Result<OpenFile> {
        image_volume::check_mounted(&self.path)?;

        // Ignore the error: usually there is no such file. One is left over only if an earlier
        // attempt was interrupted, for example by a crash.
        let path = self.path.join(name);
        let _ = fs::remove_file(&path);
        Ok(OpenFile {
            file: Arc::new(system::create_new(&path, 0o600)?),
            reserve: self
                .budget()
                .map(|budget| budget.reserve_for(DiskUse::ScheduledSnapshot)),
            watch: self.watch,
        })
    }

    /// Returns the disk budget of the data directory, which says how much space must stay free for
    /// the database. Returns `None` if the snapshot files are on another disk.
    fn budget(&self) -> Option<DiskBudget> {
        share_space(&self.path, &self.data).then(|| DiskBudget::of(&self.data))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let from = self.path.join(from);
        self.run(to, |directory, to| {
            fs::rename(from, directory.path.join(to))?;
            sync_directory(&directory.path)
        })
    }

    fn files(self, prefix: &str) -> io::Result<Vec<StoredFile>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            // Ignore the error: another node that shares the directory may have removed the file.
            if name.starts_with(prefix)
                && let Ok(metadata) = entry.metadata()
            {
                // A file gets its final name only after it was read back, so a name without a
                // suffix means that it is verified.
                let state = [SnapshotState::LostKeys, SnapshotState::Unverified]
                    .into_iter()
                    .find(|state| name.ends_with(state.name()));
                files.push(StoredFile {
                    name,
                    bytes: metadata.len(),
                    state: state.unwrap_or(SnapshotState::Verified),
                });
            }
        }

        Ok(files)
    }
}

impl fmt::Display for SnapshotDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "directory '{}'", self.path.display())
    }
}

impl SnapshotStorage for SnapshotDirectory {
    fn path_of(&self, name: &str) -> String {
        self.path.join(name).display().to_string()
    }

    fn list(&self, prefix: &str) -> io::Result<Vec<StoredFile>> {
        self.run(prefix, Self::files)
    }

    fn add(&self, name: &str, state: &State, seals: &RecordSealer) -> Result<(), StorageError> {
        let temporary = format!(".kes-{:016x}.tmp", self.node);
        let result = self
            .write_verified(&temporary, state, seals)
            .and_then(|()| Ok(self.rename(&temporary, name)?));
        // Ignore the error of the removal: the next attempt removes the file.
        result.inspect_err(|_| drop(self.remove(&temporary)))
    }

    /// Reads the file `name`. To save memory, the result reuses the equal records of `similar`.
    fn open(
        &self,
        name: &str,
        similar: &State,
        selection: Selection,
        seals: &RecordSealer,
    ) -> io::Result<(FileContent, ObjectEncryption)> {
        let file = self.run(name, |directory, name| {
            File::open(directory.path.join(name))
        })?;
        let file = OpenFile {
            file: Arc::new(file),
            reserve: None,
            watch: self.watch.clone(),
        };
        let input = BufReader::with_capacity(READ_BYTES, file);
        Ok((
            read_selection(input, similar, selection, seals),
            // No object store encrypts a local file, so reading it doesn't depend on this cluster.
            ObjectEncryption::Independent,
        ))
    }

    fn keep(&self, name: &str, mark: SnapshotState) -> io::Result<String> {
        let new_name = format!("{name}.{}", mark.name());
        self.rename(name, &new_name).map(|()| new_name)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.run(name, |directory, name| {
            fs::remove_file(directory.path.join(name))
        })
    }

    /// Returns how many bytes must be freed before a new file fits beside the node's database.
    fn missing_bytes(&self, file_bytes: u64, database_growth: u64) -> u64 {
        // Ignore the error: the next write reports it.
        let measure = |this: Self, _: &str| Ok((this.budget(), system::disk_space(&this.path)?));
        let Ok((Some(budget), disk)) = self.run("", measure) else {
            return 0;
        };

        let reserve = budget.reserve_for(DiskUse::ScheduledSnapshot);
        // A large change makes the database write its state again, as a new table.
        let database_headroom = headroom_for_table(budget.database_bytes, database_growth);
        let needed = reserve.saturating_add(file_bytes + database_headroom);
        needed.saturating_sub(disk.free_bytes)
    }
}

/// An open file. It rejects writes which would take the space that the node's database needs.
struct OpenFile {
    file: Arc<File>,
    /// Free space to leave, or `None` if the file is on another disk than the database.
    reserve: Option<u64>,
    watch: MemoryWatch,
}

impl Read for OpenFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (mut file, mut bytes) = (Arc::clone(&self.file), vec![0; buffer.len()]);
        let (count, bytes) = self
            .watch
            .run(move || Ok((file.read(&mut bytes)?, bytes)))?;
        buffer.copy_from_slice(&bytes);
        Ok(count)
    }
}

impl Write for OpenFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(reserve) = self.reserve
            && system::disk_space_of_file(&self.file)?.free_bytes < reserve + bytes.len() as u64
        {
            let reserve = reserve >> 20;
            return Err(io::Error::other(format!(
                "less than {reserve} MiB would be left on the disk of the data directory"
            )));
        }

        let (mut file, bytes) = (Arc::clone(&self.file), bytes.to_vec());
        self.watch.run(move || file.write(&bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::test_samples::record_sealer;

    #[cfg(unix)]
    #[tokio::test(flavor = "multi_thread")]
    async fn a_hung_operation_gives_up_when_the_node_needs_the_memory() {
        let folder = tempfile::tempdir().expect("a folder");
        // Opening a named pipe hangs until it has a writer.
        let pipe = folder.path().join("file");
        let created = std::process::Command::new("mkfifo").arg(&pipe).status();
        assert!(created.expect("mkfifo").success());

        let checks = AtomicUsize::new(0);
        let directory = SnapshotDirectory {
            path: folder.path().to_owned(),
            data: folder.path().to_owned(),
            node: 1,
            watch: MemoryWatch::new(move || checks.fetch_add(1, Ordering::SeqCst) > 0),
        };
        let open = move || {
            let seals = record_sealer(&[1]);
            directory
                .open("file", &State::default(), Selection::All, &seals)
                .map(drop)
        };
        let result = keswick_base::tasks::task::spawn_blocking(open).await;
        let error = result.expect("a task").expect_err("the end of the wait");
        assert!(error.to_string().starts_with("the node needs the memory"));
    }
}
