//! `kes cluster save-id`: writes `cluster.id` into configuration files. The ID exists only after
//! the cluster's first start.
//!
//! With this setting, a node that has lost its data can't start as an empty cluster. The arguments
//! are configuration files, or directories that `kes init` has written.

use std::path::{Path, PathBuf};

use keswick_base::os::atomic_file::parent_of;
use keswick_base::os::files;
use keswick_base::secret::SecretString;
use keswick_config::edit::{self, EditError};

use crate::DeploymentError;
use crate::directory::node_config::NodeConfig;
use crate::directory::running_cluster::RunningCluster;
use crate::directory::{CONFIG_FILE, inventory, node_directories};

/// The configuration files that get the ID.
pub struct ConfigFiles<'a> {
    /// The files and directories that the operator has named.
    arguments: &'a [PathBuf],
    /// Path and content of each file.
    files: Vec<(PathBuf, SecretString)>,
}

impl<'a> ConfigFiles<'a> {
    /// Reads each of the `arguments` that is a file, and the files of the nodes in each directory.
    pub fn read(arguments: &'a [PathBuf]) -> Result<Self, DeploymentError> {
        let mut paths = Vec::new();
        for path in arguments {
            if path.is_dir() {
                paths.extend(
                    node_directories(path)?
                        .iter()
                        .map(|node| node.join(CONFIG_FILE)),
                );
            } else {
                paths.push(path.clone());
            }
        }

        let files = paths
            .into_iter()
            .map(|path| files::read_text(&path).map(|text| (path, text)))
            .collect::<Result<_, _>>()?;
        Ok(Self { arguments, files })
    }

    /// Writes `id` into the files, and adds the path of each finished file to `saved`. No file is
    /// changed if one has another ID, unless `force` is set, or doesn't belong to the `cluster`.
    pub fn save(
        &self,
        id: &str,
        cluster: Option<&RunningCluster>,
        force: bool,
        saved: &mut Vec<PathBuf>,
    ) -> Result<(), DeploymentError> {
        let new_texts: Vec<_> = self
            .files
            .iter()
            .map(|(path, text)| with_id(path, text.expose(), id, cluster, force))
            .collect::<Result<_, _>>()?;

        for ((path, old), new) in self.files.iter().zip(&new_texts) {
            if old.expose() != new.expose() {
                files::rewrite(path, new.expose())?;
            }
            saved.push(path.clone());
        }
        Ok(())
    }

    /// Updates the Ansible inventory of each directory. Returns the warnings.
    pub fn update_inventories(&self) -> Vec<String> {
        self.arguments
            .iter()
            .filter(|path| path.is_dir())
            .filter_map(|directory| inventory::update(directory, None))
            .collect()
    }
}

/// Returns the configuration `text` with `id` as its `cluster.id`. Fails if the file has another
/// ID, unless `force` is set. If the `cluster` is known, the file must belong to it.
fn with_id(
    path: &Path,
    text: &str,
    id: &str,
    cluster: Option<&RunningCluster>,
    force: bool,
) -> Result<SecretString, DeploymentError> {
    let refusal = |problem: String| {
        DeploymentError::Refused(format!(
            "{}: {problem}; nothing was changed",
            path.display()
        ))
    };
    let invalid = |error: EditError| refusal(error.to_string());

    let new_text = edit::set(text, &["cluster"], "id", id).map_err(invalid)?;
    let settings = edit::settings(text, &["cluster"]).map_err(invalid)?;

    let setting = |name: &str| {
        settings
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value)
    };
    let other_id = setting("id").filter(|old| !old.is_empty() && !old.eq_ignore_ascii_case(id));
    if let Some(other_id) = other_id
        && !force
    {
        return Err(refusal(format!(
            "the file has the ID {other_id} instead of {id}, which only '--force' replaces"
        )));
    }

    let listed_members = edit::settings(text, &["cluster", "members"]).map_err(invalid)?;
    let mut addresses = listed_members
        .iter()
        .map(|(_, address)| address)
        .chain(setting("advertise"));
    let Some(cluster) = cluster else {
        return Ok(new_text);
    };

    let members = &cluster.status.members;
    let node = NodeConfig {
        directory: parent_of(path).to_owned(),
        text: SecretString::new(text.to_owned()),
    };
    // An address alone proves nothing, because trial clusters reuse addresses. So the file must
    // also have the ID, the admin or a root key of the cluster, which `is_origin_of` checks.
    let names_a_member =
        addresses.any(|address| members.iter().any(|member| member.address == *address));
    if names_a_member && cluster.is_origin_of(&node) {
        return Ok(new_text);
    }

    let problem = if names_a_member {
        "has neither the admin nor a root key"
    } else {
        "names no member"
    };
    Err(refusal(format!(
        "the file {problem} of the contacted cluster; name the directory of that cluster, or use \
         '--id {id}' if the file belongs to it anyway"
    )))
}
