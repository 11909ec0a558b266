//! The file that tells a node to [take over](keswick_state_machine::Sites) from a lost site at its
//! next start. Until then, its database is unchanged.
//!
//! An *objection* is a reason against a takeover, which the operator can override with `--force`.
//! The node may start days after the operator's command, so it repeats the checks. The file lists
//! the overridden objections, so that a new objection still prevents the takeover.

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
    /// ID of the last entry in the node's log. The takeover is void if the log has changed since.
    pub last: LogId,
    /// The other members of its site.
    pub site: BTreeSet<NodeId>,
    /// Identifiers of the objections that `--force` has overridden, or `None` without that flag.
    pub overridden: Option<BTreeSet<ObjectionId>>,
}

/// Identifies an objection to a takeover across a restart. It is stored as text. The variants are
/// declared in the alphabetical order of their texts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum ObjectionId {
    /// A disaster recovery has continued the cluster without the node.
    Excluded,
    /// The node's site has a majority of the voters.
    Majority,
    /// A member reports a conflict that forbids any step that can't be undone: it rejects the
    /// leader's log, or has found a second cluster with the same ID.
    Member,
    /// A member has responded, and its response is a reason not to take over: for example, it
    /// belongs to the site that was thought lost, or has newer data.
    Responds {
        /// Name of the member.
        name: String,
        /// Raft term of the member's log. If the member follows a new leader, the term changes, so
        /// the objection counts as a new one that was not overridden.
        term: u64,
    },
    /// The named member can't be queried.
    Silent(String),
    /// A text that this release doesn't know. It overrides no objection.
    Unknown(String),
}

impl ObjectionId {
    fn parse(text: &str) -> Option<Self> {
        match text.split_once(' ').unwrap_or((text, "")) {
            ("excluded", "") => Some(Self::Excluded),
            ("majority", "") => Some(Self::Majority),
            ("member", "") => Some(Self::Member),
            ("responds", rest) => {
                let (name, term) = rest.rsplit_once(' ')?;
                Some(Self::Responds {
                    name: name.to_owned(),
                    term: term.parse().ok()?,
                })
            }
            ("silent", name) => Some(Self::Silent(name.to_owned())),
            _ => None,
        }
    }
}

impl From<String> for ObjectionId {
    fn from(text: String) -> Self {
        Self::parse(&text).unwrap_or(Self::Unknown(text))
    }
}

impl From<ObjectionId> for String {
    fn from(id: ObjectionId) -> Self {
        match id {
            ObjectionId::Excluded => "excluded".to_owned(),
            ObjectionId::Majority => "majority".to_owned(),
            ObjectionId::Member => "member".to_owned(),
            ObjectionId::Responds { name, term } => format!("responds {name} {term}"),
            ObjectionId::Silent(name) => format!("silent {name}"),
            ObjectionId::Unknown(text) => text,
        }
    }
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
            result => result.map(Some).map_err(to_dir_error("read", &path)),
        }
    }

    /// Durably writes the file. `path` is that of the file itself, not of the data directory.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objections_keep_their_stored_texts_and_order() {
        let json = r#"["excluded","majority","member","responds a 7","silent b"]"#;
        let ids: BTreeSet<ObjectionId> = serde_json::from_str(json).expect("identifiers");

        assert!(!ids.iter().any(|id| matches!(id, ObjectionId::Unknown(_))));
        assert_eq!(serde_json::to_string(&ids).expect("JSON"), json);
    }
}
