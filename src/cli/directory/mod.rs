//! The directory that `kes init` writes: the files of all nodes, and those of the admin.
//!
//! A team has several copies of it, so a command must not assume that its copy is current. See
//! [`comparison`].

pub(crate) mod certificates;
pub(crate) mod comparison;
pub(crate) mod deployed;
pub(crate) mod inventory;
pub(crate) mod key_pairs;
pub(crate) mod layout;
pub(crate) mod members;
pub(crate) mod node_config;
pub(crate) mod root_key_archive;
pub(crate) mod running_cluster;

use std::fs;
use std::path::{Path, PathBuf};

use keswick_base::os::files;

use crate::connect;
use crate::failure::Failure;

pub(crate) const DEFAULT_DIRECTORY: &str = "kes-cluster";
pub(crate) const ADMIN_KEY_FILE: &str = "admin.apikey";
pub(crate) const ADMIN_ENVIRONMENT: &str = "admin.env";

/// Name of the configuration file in the directory of a node.
pub(crate) const CONFIG_FILE: &str = "config.yml";

/// Directory of the files of a node that runs as a service.
pub(crate) const SERVICE_HOME: &str = "/etc/kes";

/// Name of the file that marks the directory of a removed member.
const REMOVED_MARKER: &str = ".removed";

/// Returns the `given` directory, or else the one of the loaded `admin.env`, or else `kes-cluster`.
/// Returns `None` if there is none, and fails only for a `given` one.
pub(crate) fn find(given: Option<&Path>) -> Result<Option<PathBuf>, Failure> {
    if let Some(given) = given {
        return node_directories(given).map(|_| Some(given.to_owned()));
    }

    let loaded = connect::ca_file().and_then(|file| Some(file.parent()?.to_owned()));
    let mut candidates = loaded.into_iter().chain([DEFAULT_DIRECTORY.into()]);
    Ok(candidates
        .find(|path| path.join(ADMIN_ENVIRONMENT).is_file() && node_directories(path).is_ok()))
}

/// Returns the sorted directories of the nodes in `directory` that are, or are not, marked as
/// removed.
fn node_folders(directory: &Path, is_marked: bool) -> Result<Vec<PathBuf>, Failure> {
    let mut nodes = Vec::new();
    for entry in fs::read_dir(directory).map_err(files::failed("open", directory))? {
        let path = entry.map_err(files::failed("read", directory))?.path();
        if path.is_dir()
            && files::exists(&path.join(CONFIG_FILE))?
            && files::exists(&path.join(REMOVED_MARKER))? == is_marked
        {
            nodes.push(path);
        }
    }
    nodes.sort();
    Ok(nodes)
}

/// Returns the directories of the nodes in `directory`, sorted by name, without removed members.
pub(crate) fn node_directories(directory: &Path) -> Result<Vec<PathBuf>, Failure> {
    let nodes = node_folders(directory, false)?;
    match nodes.is_empty() {
        true => Err(Failure::Refused(format!(
            "'{}' is not a directory of 'kes init': none of its subdirectories has the \
             {CONFIG_FILE} of a member",
            directory.display()
        ))),
        false => Ok(nodes),
    }
}

/// Returns the error of a command that has stopped before its first change.
pub(crate) fn refused(problem: &str) -> Failure {
    Failure::Refused(format!("{problem}. Nothing was changed"))
}

/// Fails if ansible-vault has encrypted `content`, the file at `path`.
pub(crate) fn check_not_encrypted(path: &Path, content: &[u8]) -> Result<(), Failure> {
    match content.starts_with(b"$ANSIBLE_VAULT;") {
        true => Err(refused(&format!(
            "'{}' is encrypted; run 'ansible-vault decrypt' on it first",
            path.display()
        ))),
        false => Ok(()),
    }
}
