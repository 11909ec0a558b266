//! The file that tells a node to take over from a lost site at its next start. Until then, its database is unchanged.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{DirError, remove_if_exists, replace_file, sync_directory, to_dir_error};
use crate::types::{LogId, NodeId};

pub(crate) const PREPARED_TAKEOVER: &str = "prepared-takeover";

/// The operator's decision to take over, with the facts on which it was made.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PreparedTakeover {
    /// The node that takes over.
    pub node: NodeId,
    /// The last entry of its log. The decision is void for any other log.
    pub last: LogId,
    /// The other members of its site.
    pub site: BTreeSet<NodeId>,
    /// Identifiers of the objections that `--force` has overridden, or `None` without that flag.
    pub overridden: Option<BTreeSet<String>>,
}

impl PreparedTakeover {
    /// Returns the takeover that is prepared in the data directory, if there is one. Blocks.
    ///
    /// # Errors
    ///
    /// [`DirError::Io`] if the file can't be read, or is corrupted.
    pub fn read(directory: &Path) -> Result<Option<Self>, DirError> {
        let path = directory.join(PREPARED_TAKEOVER);
        match std::fs::read(&path).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(to_dir_error("read", &path)),
        }
    }

    pub(crate) fn write(&self, path: &Path) -> Result<(), DirError> {
        let json = serde_json::to_vec(self).map_err(io::Error::from);
        replace_file(path, &json.map_err(to_dir_error("write", path))?)
    }

    /// Durably removes the file from the data directory, if it exists. Blocks.
    ///
    /// # Errors
    ///
    /// [`DirError::Io`] if the file can't be removed.
    pub fn remove(directory: &Path) -> Result<(), DirError> {
        let path = directory.join(PREPARED_TAKEOVER);
        remove_if_exists(&path).map_err(to_dir_error("remove", &path))?;
        sync_directory(directory)
    }
}
