//! The *deployment directory*, which `kes init` writes on the operator's machine: a folder of files
//! for each node, and the files of the admin. Its *node lists* are the files that enumerate the
//! nodes, such as `admin.env`.
//!
//! A team has several copies of it, so a command must not assume that its copy is current. See
//! [`comparison`].

pub mod certificates;
pub mod comparison;
pub mod configured_rights;
pub mod deployed;
pub mod inventory;
pub mod key_pairs;
pub mod layout;
pub mod members;
pub mod node_config;
pub mod root_key_archive;
pub mod running_cluster;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use keswick_backup_folder::directory_file::stems_in;
use keswick_base::os::files::{self, FileError};
use keswick_base::secret::SecretBytes;

use crate::DeploymentError;

/// Name of the directory, unless the operator chooses one.
pub const DEFAULT_DIRECTORY: &str = "kes-cluster";
/// Name of the file with the API key of the configured admin.
pub const ADMIN_KEY_FILE: &str = "admin.apikey";
/// Name of the shell file that loads the servers and the admin's credentials.
pub const ADMIN_ENVIRONMENT: &str = "admin.env";

/// Name of the configuration file in the directory of a node.
pub const CONFIG_FILE: &str = "config.yml";

/// Name of the root key file in the directory of a node.
pub const ROOT_KEY_FILE: &str = "root.key";

/// Directory of the files of a node that runs as a service.
pub const SERVICE_HOME: &str = "/etc/kes";

/// Prefix that comments out the settings that create keys, until a snapshot has been restored. A
/// restore needs an empty cluster.
pub const POSTPONED_PREFIX: &str = "#after-restore# ";

/// Name of the *removal file*, which marks the directory of a removed member.
pub(crate) const REMOVAL_FILE: &str = ".removed";

/// Returns the sorted directories of the nodes in `directory` that are, or are not, marked as
/// removed.
fn node_folders(directory: &Path, is_marked: bool) -> Result<Vec<PathBuf>, DeploymentError> {
    let mut nodes = Vec::new();
    for entry in fs::read_dir(directory).map_err(files::failed("open", directory))? {
        let path = entry.map_err(files::failed("read", directory))?.path();
        if path.is_dir()
            && files::exists(&path.join(CONFIG_FILE))?
            && files::exists(&path.join(REMOVAL_FILE))? == is_marked
        {
            nodes.push(path);
        }
    }
    nodes.sort();
    Ok(nodes)
}

/// Returns the directories of the nodes in `directory`, sorted by name, without removed members.
pub fn node_directories(directory: &Path) -> Result<Vec<PathBuf>, DeploymentError> {
    let nodes = node_folders(directory, false)?;
    if nodes.is_empty() {
        let is_backup = stems_in(directory).is_ok_and(|stems| !stems.is_empty());
        let hint = if is_backup {
            ". For this backup folder, add '--recovery-key -'"
        } else {
            ""
        };
        return Err(DeploymentError::Refused(format!(
            "'{}' is not a directory of 'kes init': none of its subdirectories has the \
             {CONFIG_FILE} of a member{hint}",
            directory.display()
        )));
    }
    Ok(nodes)
}

/// Reads the files in `folder`, except for hidden files and an editor's backups.
pub(crate) fn read_visible_files(
    folder: &Path,
) -> Result<BTreeMap<String, SecretBytes>, FileError> {
    let mut contents = BTreeMap::new();
    for entry in fs::read_dir(folder).map_err(files::failed("open", folder))? {
        let entry = entry.map_err(files::failed("read", folder))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_plain = name.starts_with(char::is_alphanumeric)
            && name
                .chars()
                .all(|c| c.is_alphanumeric() || "._-".contains(c));
        if is_plain && entry.path().is_file() {
            contents.insert(name, files::read(&entry.path())?);
        }
    }
    Ok(contents)
}

/// Returns the error of a command that has stopped before its first change.
pub fn refused(problem: &str) -> DeploymentError {
    DeploymentError::Refused(format!("{problem}. Nothing was changed"))
}

/// Fails if ansible-vault has encrypted `content`, the file at `path`.
pub(crate) fn check_not_encrypted(path: &Path, content: &[u8]) -> Result<(), DeploymentError> {
    if content.starts_with(b"$ANSIBLE_VAULT;") {
        return Err(refused(&format!(
            "'{}' is encrypted; run 'ansible-vault decrypt' on it first",
            path.display()
        )));
    }
    Ok(())
}
