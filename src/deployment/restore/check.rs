//! `kes backup --check`, which opens the newest copy with the root keys that a restore would have.
//! It never uses the keys of a node on this machine, which would be lost with that node.

use std::path::{Path, PathBuf};

use keswick_backup_folder::{directory_file, folder};
use keswick_base::os::atomic_file::parent_of;
use keswick_base::secret::SecretString;
use keswick_node::{RootKeyFile, open_snapshot_file};
use keswick_state_machine::State;

use super::{root_keys, settings};
use crate::DeploymentError;
use crate::directory::node_config::NodeConfig;
use crate::directory::root_key_archive;
use crate::notice::with_warnings;
use crate::recovery::RecoveryKey;
use crate::recovery::contents::Contents;
use crate::recovery::open::Opened;
use keswick_client::unchecked::Notice;

/// The files that a restore would have, apart from the snapshot.
pub struct Check<'a> {
    /// The operator's copy of the directory of `kes init`.
    pub kept_directory: Option<&'a Path>,
    /// The recovery key, with which the folder's own directory file replaces a kept directory.
    pub recovery_key: Option<&'a RecoveryKey>,
    /// Root key file that replaces those in the kept directory.
    pub root_key: Option<&'a Path>,
    /// Configuration file with the services that unwrap the root keys.
    pub config: Option<&'a Path>,
}

/// A snapshot that the root keys have opened.
pub struct OpenedSnapshot {
    /// Path of the file.
    pub path: PathBuf,
    /// Decrypted content of the file.
    pub state: State,
    /// Configurations in the kept directory.
    configs: Vec<NodeConfig>,
}

impl Check<'_> {
    /// Opens the newest snapshot in `path`, or the file at `path`.
    pub async fn open(
        &self,
        path: &Path,
        notify: fn(Notice),
    ) -> Result<OpenedSnapshot, DeploymentError> {
        let contents = self
            .recovery_key
            .map(|key| open_newest_directory(path, key));
        let contents = contents.transpose()?;
        let (configs, archive) = match (&contents, self.kept_directory) {
            (Some(contents), _) => (contents.configs(), contents.key_files()),
            (None, kept) => (
                kept.map_or(Ok(Vec::new()), NodeConfig::read_all)?,
                root_key_archive::files_of(kept),
            ),
        };
        contents
            .iter()
            .filter_map(Contents::reminder)
            .map(Notice::Note)
            .for_each(notify);

        let key_files = self.key_files(&configs, contents.as_ref())?;
        let path = with_warnings(notify, |warnings| {
            folder::choose(path, settings::cluster_id_of(&configs).as_deref(), warnings)
        })?;

        // Open the snapshot with each key file, because a restore needs the key on every node. All
        // files yield the same state, and there is at least one, so the default is always replaced.
        let mut state = State::default();
        for file in key_files {
            state = self.open_with(file, &archive, &path, notify).await?;
        }
        Ok(OpenedSnapshot {
            path,
            state,
            configs,
        })
    }

    /// Fails if the kept or the saved directory has other settings than the cluster of `snapshot`
    /// had at its last backup. Must be called on a runtime.
    pub fn compare_settings(
        &self,
        snapshot: &OpenedSnapshot,
        notify: fn(Notice),
    ) -> Result<(), DeploymentError> {
        if self.recovery_key.is_some() {
            directory_file::check(&snapshot.path, /* is_expected */ true)?;
        }
        if let Some(kept) = self.kept_directory
            && let Some(difference) = with_warnings(notify, |warnings| {
                settings::differences(&snapshot.path, kept, &snapshot.configs, warnings)
            })?
        {
            return Err(DeploymentError::Refused(format!(
                "{difference}. Copy the current kes-cluster"
            )));
        }
        Ok(())
    }

    /// Returns the distinct contents of the root key files to check. There is at least one.
    fn key_files(
        &self,
        configs: &[NodeConfig],
        contents: Option<&Contents>,
    ) -> Result<Vec<SecretString>, DeploymentError> {
        if let Some(path) = self.root_key {
            let file = RootKeyFile::read("--root-key", path);
            return Ok(vec![
                file.map_err(|error| DeploymentError::Refused(error.to_string()))?
                    .text,
            ]);
        }

        let mut files = Vec::new();
        if let Some(contents) = contents {
            files.extend(
                contents
                    .current_key_files()
                    .into_iter()
                    .map(|file| file.text),
            );
        } else {
            for config in configs {
                files.extend(root_keys::of_node(config)?.map(|(_, text)| text));
            }
        }
        files.dedup_by(|one, other| one.expose() == other.expose());
        if files.is_empty() {
            return Err(DeploymentError::usage(
                "kes backup",
                match contents {
                    Some(_) => "the root key is outside kes-cluster; name its file in '--root-key'",
                    None => {
                        "'--check' needs a root key file: add '--recovery-key -', or name your \
                         archived kes-cluster in '--from', or the file in '--root-key'"
                    }
                },
            ));
        }
        Ok(files)
    }

    /// Returns the content of `snapshot`, decrypted with the root key file whose text is `keys`.
    async fn open_with(
        &self,
        keys: SecretString,
        archive: &[RootKeyFile],
        snapshot: &Path,
        notify: fn(Notice),
    ) -> Result<State, DeploymentError> {
        // `fit` adds the former root keys that the snapshot needs, from the kept archive. If all
        // keys are in plain text, it also opens the snapshot.
        let fitted_keys = root_keys::fit(keys, archive, snapshot)?;
        if let Some(state) = fitted_keys.state {
            return Ok(state);
        }

        // `fit` has not opened the snapshot, usually because a root key is wrapped, and must be
        // unwrapped first.
        let unwrapping = async {
            let file = RootKeyFile::parse(
                "the archived root key",
                fitted_keys.text.expose().as_bytes(),
            )?;
            root_keys::open(self.config, Some(file), notify).await
        };
        let keyring = unwrapping.await.map_err(|error| error.to_string());
        keyring
            .and_then(|keyring| open_snapshot_file(snapshot, keyring))
            .map_err(|reason| root_keys::not_opened(snapshot, &reason))
    }
}

/// Opens the newest directory file in the folder `path`, or beside the snapshot at `path`.
fn open_newest_directory(path: &Path, key: &RecoveryKey) -> Result<Contents, DeploymentError> {
    let opened = Opened::find(
        if path.is_file() {
            parent_of(path)
        } else {
            path
        },
        key,
    )?;
    match opened.later_file_warning() {
        Some(problem) => Err(DeploymentError::Refused(format!(
            "this recovery key does not open the latest directory: {problem}"
        ))),
        None => Ok(opened.contents),
    }
}
