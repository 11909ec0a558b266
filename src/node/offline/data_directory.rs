//! Inspects the data directory of a stopped node, and moves that of a former member aside.
//!
//! A directory `data` is moved to `data.removed`. Later ones become `data.removed-2`,
//! `data.removed-3`, and so on.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keswick_base::os::os_error;
use keswick_storage::{
    DataDir, DbError, Departure, DirError, NoopDiskHooks, OpenError, PreparedTakeover, Storage,
};

/// File that every initialized data directory has.
const IDENTITY_FILE: &str = "node.json";

/// Why a data directory can't be read or changed.
#[derive(Debug, thiserror::Error)]
pub enum DataDirectoryError {
    /// It is unknown whether the path has a data directory.
    #[error("{}", os_error::describe("read", .0, .1))]
    Unreadable(PathBuf, io::Error),
    /// The directory is in use, or invalid.
    #[error(transparent)]
    Unusable(#[from] DirError),
    /// The directory can't be renamed, for example because it is a mount point.
    #[error(
        "failed to move '{}': {}; move what is in it elsewhere",
        .0.display(), os_error::reason(.1)
    )]
    Move(PathBuf, io::Error),
}

/// Why a data directory is not known to belong to a cluster.
#[derive(Debug, thiserror::Error)]
pub enum ForeignData {
    /// The database can't be opened, although it may be intact.
    #[error("failed to find out which cluster it belongs to: {0}")]
    Open(OpenError),
    /// The database can't be closed.
    #[error(transparent)]
    Close(DbError),
    /// The data has the first cluster ID instead of the second.
    #[error("the data belongs to cluster {0}, and the server to cluster {1}; check KES_SERVER")]
    OtherCluster(String, String),
}

/// A data directory with which no server can start while this value exists.
pub struct LockedDirectory {
    path: PathBuf,
    lock: DataDir,
}

impl LockedDirectory {
    /// Locks the data directory at `path`. Returns `None` if there is none.
    pub fn open(path: &Path) -> Result<Option<Self>, DataDirectoryError> {
        // Check first, because locking would initialize a new data directory.
        match path.join(IDENTITY_FILE).try_exists() {
            Ok(exists) => exists.then(|| Self::lock(path)).transpose(),
            Err(error) => Err(DataDirectoryError::Unreadable(path.to_owned(), error)),
        }
    }

    fn lock(path: &Path) -> Result<Self, DataDirectoryError> {
        Ok(Self {
            path: path.to_owned(),
            lock: DataDir::open(path)?,
        })
    }

    /// Returns the ID of the node whose data this is.
    pub fn node_id(&self) -> u64 {
        self.lock.node_id()
    }

    /// Renames the directory, and returns its new path. The cluster `cluster_id` must have
    /// confirmed that the node is no member. The inner error means that the directory was left in
    /// place, because it may belong to another cluster.
    pub async fn move_aside(
        self,
        cluster_id: &str,
    ) -> Result<Result<PathBuf, ForeignData>, DataDirectoryError> {
        // `check_cluster` opens the database, which takes the lock itself. Release the lock for
        // that time.
        let Self { path, lock } = self;
        drop(lock);
        let cluster_check = check_cluster(&path, cluster_id).await;
        let _lock = Self::lock(&path)?;

        if let Err(foreign) = cluster_check {
            return Ok(Err(foreign));
        }
        let new_path =
            rename_durably(&path).map_err(|error| DataDirectoryError::Move(path, error))?;
        Ok(Ok(new_path))
    }
}

/// Returns whether a server is running with the data directory at `path`.
pub fn is_in_use(path: &Path) -> bool {
    matches!(
        LockedDirectory::open(path),
        Err(DataDirectoryError::Unusable(DirError::InUse { .. }))
    )
}

/// Returns the ID of the node at `path` if it has rejected a leader whose log diverges from its
/// own, and has not followed a leader since. Returns `None` otherwise.
pub fn node_that_rejected_leader(path: &Path) -> Option<u64> {
    DataDir::node_id_in(path).filter(|_| Departure::RejectedLeader.is_stored_in(path))
}

/// Cancels the takeover that is prepared at `path`, with which the node would continue without a
/// lost site at its next start. Returns `false` if there is none.
pub fn cancel_takeover(path: &Path) -> Result<bool, DataDirectoryError> {
    // A record that is unreadable is removed like a valid one.
    if matches!(PreparedTakeover::read(path), Ok(None)) {
        return Ok(false);
    }

    let _lock = LockedDirectory::lock(path)?;
    PreparedTakeover::remove(path)?;
    Ok(true)
}

/// Checks that the data directory at `path` doesn't belong to another cluster than `cluster_id`.
async fn check_cluster(path: &Path, cluster_id: &str) -> Result<(), ForeignData> {
    let storage = match Storage::open(path, Arc::new(NoopDiskHooks)) {
        Ok(storage) => storage,
        // A damaged database can't show its cluster. Allow the move anyway: no node can start with
        // it, and it is only renamed, so `kes cluster recover` can still read it.
        Err(OpenError::Unusable { .. } | OpenError::Untrustworthy { .. }) => return Ok(()),
        Err(error) => return Err(ForeignData::Open(error)),
    };

    let stored_id = storage.handle.applied().load().state.cluster_id();
    storage.handle.close().await.map_err(ForeignData::Close)?;

    match stored_id.map(|id| id.to_string()) {
        Some(stored_id) if stored_id != cluster_id => {
            Err(ForeignData::OtherCluster(stored_id, cluster_id.to_owned()))
        }
        _ => Ok(()),
    }
}

/// Returns the paths to which the data directory at the absolute `path` was moved earlier, by their
/// numbers. `data.removed` has the number 1.
fn former_paths(path: &Path) -> io::Result<BTreeMap<u32, PathBuf>> {
    let mut paths = BTreeMap::new();
    for entry in std::fs::read_dir(path.parent().ok_or(io::ErrorKind::InvalidInput)?)? {
        let other = entry?.path();
        // Guess the number from the end of the name, or 1 if it ends in no number. Then rebuild the
        // path from that number, to rule out unrelated entries.
        let number = other
            .to_string_lossy()
            .rsplit('-')
            .next()
            .and_then(|text| text.parse().ok())
            .unwrap_or(1);
        if other == former_path(path, number) {
            paths.insert(number, other);
        }
    }
    Ok(paths)
}

fn former_path(path: &Path, number: u32) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    match number {
        1 => name.push(".removed"),
        _ => name.push(format!(".removed-{number}")),
    }
    path.with_file_name(name)
}

/// Durably renames the directory, and returns the new path. Its number is above all others, so that
/// the newest data can be found.
fn rename_durably(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    let last_number = former_paths(&path)?.into_keys().next_back().unwrap_or(0);
    let (Some(parent), Some(number)) = (path.parent(), last_number.checked_add(1)) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };

    let new_path = former_path(&path, number);
    std::fs::rename(&path, &new_path)?;
    File::open(parent)?.sync_all()?;
    Ok(new_path)
}
