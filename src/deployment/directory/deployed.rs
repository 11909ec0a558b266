//! The record of which files the Ansible playbooks have deployed to the hosts from this copy of a
//! directory of `kes init`.
//!
//! If a file on a host differs from the record, it was changed by hand or from another copy of the
//! directory, so the playbooks don't overwrite it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use keswick_base::os::files;
use keswick_wire::cluster::MemberStatus;
use serde::{Deserialize, Serialize};

use crate::DeploymentError;

pub(crate) const RECORD_FILE: &str = "deployed.json";

/// Content of the record. A directory without one has deployed nothing.
#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Deployed {
    /// Whether `kes init --from` has written the directory, and no snapshot was restored yet.
    pub awaits_restore: bool,
    /// The snapshot that `kes init` has checked for a restore, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<PlannedRestore>,
    /// The nodes by name.
    pub nodes: BTreeMap<String, DeployedNode>,
}

/// The snapshot that the playbook `restore.yml` restores.
#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PlannedRestore {
    /// Absolute path of the file.
    pub file: PathBuf,
    /// SHA-256 digest of the file, in hex.
    pub sha256: String,
    /// ID of the cluster in the file.
    pub cluster_id: String,
    /// Whether the playbook has begun to restore the file into an empty cluster.
    pub is_begun: bool,
}

/// What is known about one node.
#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DeployedNode {
    /// Whether the node is being installed, and has not been seen in its intended role yet, which
    /// is voter unless `is_learner` is set.
    pub is_new: bool,
    /// Whether a new node joins as a learner.
    pub is_learner: bool,
    /// Whether a change of the host's files has begun, and the node is not known to use the new
    /// files yet.
    pub(crate) is_unfinished: bool,
    /// Whether the member was removed after the last deployment, so that its host may have another
    /// use by now.
    pub(crate) was_removed: bool,
    /// The digests that each file may have on the host: one, or two during a change. `None` stands
    /// for a missing file.
    pub files: BTreeMap<String, BTreeSet<Option<String>>>,
}

impl DeployedNode {
    /// Returns whether a new node has its intended role. `member` is its status in the cluster, or
    /// `None` if it is not a member.
    pub fn has_joined(&self, member: Option<&MemberStatus>) -> bool {
        member.is_some_and(|member| member.voter || self.is_learner)
    }
}

impl Deployed {
    /// Reads the record of `directory`. It is empty before the first deployment.
    pub fn read(directory: &Path) -> Result<Self, DeploymentError> {
        let path = directory.join(RECORD_FILE);
        if !files::exists(&path)? {
            return Ok(Self::default());
        }

        serde_json::from_slice(files::read(&path)?.expose()).map_err(|error| {
            DeploymentError::Refused(format!(
                "'{}' is damaged ({error}); delete it, and the playbooks will compare all files \
                 again",
                path.display()
            ))
        })
    }

    /// Applies `change` to the record of `directory`. Writes nothing if the record stays the same.
    pub fn edit(directory: &Path, change: impl FnOnce(&mut Self)) -> Result<(), DeploymentError> {
        let old = Self::read(directory)?;
        let mut new = old.clone();
        change(&mut new);

        if new != old {
            files::replace_or_create(
                &directory.join(RECORD_FILE),
                &(serde_json::to_string_pretty(&new)? + "\n"),
            )?;
        }
        Ok(())
    }

    /// Records the removal of the member `name`. Keeps only the digests of its files, which
    /// identify its host if the member is added again.
    pub fn record_removal(&mut self, name: &str) {
        if let Some(node) = self.nodes.get_mut(name) {
            *node = DeployedNode {
                was_removed: true,
                files: std::mem::take(&mut node.files),
                ..DeployedNode::default()
            };
        }
    }

    /// Returns the entry of the node `name`, which is created if it is missing.
    pub fn node(&mut self, name: &str) -> &mut DeployedNode {
        self.nodes.entry(name.to_owned()).or_default()
    }
}
