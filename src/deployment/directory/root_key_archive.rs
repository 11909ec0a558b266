//! The folder `root-keys`, with one file for each root key that a playbook has seen. Older
//! snapshots need these keys, so no command deletes them.

use std::fs;
use std::path::{Path, PathBuf};

use keswick_base::os::files;
use keswick_base::secret::SecretString;
use keswick_node::RootKeyFile;

use crate::DeploymentError;

pub(crate) const FOLDER: &str = "root-keys";

/// Stores each key of `file` durably in `directory`.
pub fn add(directory: &Path, file: &RootKeyFile) -> Result<(), DeploymentError> {
    for (key, line) in file.keys() {
        let kind = match key.wrapped() {
            Some(_) => "protected",
            None => "plain",
        };
        let text = SecretString::new([line, "\n"].concat());
        files::archive(
            &directory.join(FOLDER),
            &format!("{}.{kind}", key.id()),
            text.expose().as_bytes(),
        )?;
    }
    Ok(())
}

/// Returns the files in the archive of `directory`, or none without a directory.
pub(crate) fn files_of(directory: Option<&Path>) -> Vec<RootKeyFile> {
    let archive = directory.map(read).unwrap_or_default();
    archive.into_iter().map(|(_, file)| file).collect()
}

/// Returns the path and the content of each readable file in the archive.
pub fn read(directory: &Path) -> Vec<(PathBuf, RootKeyFile)> {
    let Ok(entries) = fs::read_dir(directory.join(FOLDER)) else {
        return Vec::new();
    };
    entries
        .flatten()
        .filter_map(|entry| Some((entry.path(), RootKeyFile::read(FOLDER, &entry.path()).ok()?)))
        .collect()
}
