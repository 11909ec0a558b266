//! `kes init --snapshot`: checks the snapshot of a restore, and records it for the Ansible playbook
//! that restores it.
//!
//! A snapshot is encrypted with a [root key](keswick_crypto::at_rest::RootKey) of the lost cluster.
//! If that key was rotated, the snapshot may also need former root keys, which are then added to
//! the nodes' root key files.

use std::path::{Path, PathBuf};

use keswick_backup_folder::digest::DigestReader;
use keswick_backup_folder::folder;
use keswick_base::os::{files, input_file};
use keswick_base::secret::SecretString;

use crate::DeploymentError;
use crate::directory::deployed::PlannedRestore;
use crate::directory::root_key_archive;
use crate::notice::with_warnings;
use crate::restore::root_keys;
use keswick_client::unchecked::Notice;

/// The snapshot that the new cluster will restore.
pub(super) struct ChosenSnapshot {
    pub(super) path: PathBuf,
    /// Earlier results of [`Self::fit`], so that the snapshot is read only once for all nodes that
    /// have the same root key file.
    checked: Vec<CheckedKeyFile>,
    /// Whether the whole snapshot was decrypted. If a root key is wrapped by an external service or
    /// split into shares, only the snapshot's header can be checked.
    is_opened: bool,
}

/// A root key file that was checked against the snapshot.
struct CheckedKeyFile {
    original: SecretString,
    /// The same file, with all keys that the snapshot needs.
    fitted: SecretString,
}

impl ChosenSnapshot {
    /// Takes the file `argument`, or the newest one in that folder. `kept_id` is the ID of the lost
    /// cluster, if it is known.
    pub(super) fn new(
        argument: &Path,
        kept_id: Option<&str>,
        notify: fn(Notice),
    ) -> Result<Self, DeploymentError> {
        let path = with_warnings(notify, |warnings| {
            folder::choose(argument, kept_id, warnings)
        })?;
        if let Some((expected_id, snapshot_id)) = kept_id.zip(folder::cluster_id_in(&path))
            && expected_id != snapshot_id
        {
            notify(Notice::Warning(format!(
                "the snapshot is from the cluster {snapshot_id}, but the kept directory has the \
                 ID {expected_id}"
            )));
        }

        Ok(Self {
            path,
            checked: Vec::new(),
            is_opened: false,
        })
    }

    /// Checks that the root key file `text` opens the snapshot, and returns that file with all keys
    /// that the snapshot needs. Former root keys come from the archive in `kept_directory`, the
    /// operator's copy of the lost cluster's directory.
    pub(super) fn fit(
        &mut self,
        text: &SecretString,
        kept_directory: Option<&Path>,
    ) -> Result<SecretString, DeploymentError> {
        let is_same = |file: &&CheckedKeyFile| file.original.expose() == text.expose();
        if let Some(file) = self.checked.iter().find(is_same) {
            return Ok(file.fitted.clone());
        }

        let archive = root_key_archive::files_of(kept_directory);
        let fitted = root_keys::fit(text.clone(), &archive, &self.path)?;
        // `state` is the decrypted content of the snapshot.
        self.is_opened |= fitted.state.is_some();
        self.checked.push(CheckedKeyFile {
            original: text.clone(),
            fitted: fitted.text.clone(),
        });
        Ok(fitted.text)
    }

    /// Returns the record for the playbook. Returns `None` if the playbook could not use the
    /// snapshot: if it comes from a pipe, shows no cluster ID, or has a path that is not UTF-8.
    pub(super) fn plan(
        &self,
        notify: fn(Notice),
    ) -> Result<Option<PlannedRestore>, DeploymentError> {
        let cluster_id = folder::cluster_id_in(&self.path);
        let file = std::path::absolute(&self.path).map_err(files::failed("open", &self.path))?;
        let Some(cluster_id) = cluster_id else {
            return Ok(None);
        };
        if input_file::is_standard_input(&self.path) || file.to_str().is_none() {
            return Ok(None);
        }

        if !self.is_opened {
            notify(Notice::Note(
                "the root key is wrapped or split, so only the snapshot's header was checked"
                    .to_owned(),
            ));
        }
        Ok(Some(PlannedRestore {
            sha256: DigestReader::open(&file)?.finish()?,
            file,
            cluster_id,
            is_begun: false,
        }))
    }
}
