//! Files that record that a node has left its cluster. The log can't record this, because such a
//! node receives no more entries.

use std::path::Path;

use super::{DirError, remove_if_exists, replace_file, sync_directory, to_dir_error};

/// The way in which a node has left its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Departure {
    /// The node was removed from the members.
    Removed,
    /// The node was *excluded*: a *disaster recovery*, which continues a cluster without its lost
    /// members, has shut the node out for good.
    Excluded,
    /// The node has rejected a leader whose log diverges from its own, and has not followed a
    /// leader since.
    RejectedLeader,
}

impl Departure {
    /// All ways to leave a cluster.
    pub const ALL: [Self; 3] = [Self::Removed, Self::Excluded, Self::RejectedLeader];

    /// Returns the name and the content of the file. Only the existence of the file counts.
    fn file(self) -> (&'static str, &'static str) {
        match self {
            Self::Removed => (
                "removed",
                "This node was removed from its cluster. See operate/members.md.\n",
            ),
            Self::Excluded => (
                "excluded",
                "The cluster was recovered without this node. See repair/recovery.md.\n",
            ),
            Self::RejectedLeader => (
                "rejected-leader",
                "This node has rejected its leader. See 'An old disk' in repair/recovery.md.\n",
            ),
        }
    }

    /// Returns whether the data directory records this departure, or can't be read. Blocks.
    pub fn is_stored_in(self, directory: &Path) -> bool {
        directory.join(self.file().0).try_exists().unwrap_or(true)
    }

    /// Durably records whether the node has left in this way. Blocks.
    ///
    /// # Errors
    ///
    /// [`DirError::Io`] if the file can't be written or removed.
    pub fn store_in(self, directory: &Path, has_left: bool) -> Result<(), DirError> {
        let (name, content) = self.file();
        let path = directory.join(name);
        if has_left {
            return replace_file(&path, content.as_bytes());
        }

        remove_if_exists(&path).map_err(to_dir_error("remove", &path))?;
        sync_directory(directory)
    }
}
