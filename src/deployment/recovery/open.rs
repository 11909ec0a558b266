//! Decrypts the directory files of a backup folder, and writes their contents.

use std::io::{self, Read as _};
use std::path::{Component, Path, PathBuf};

use age::Decryptor;
use keswick_backup_folder::directory_file::{ENCRYPTED_SUFFIX, Newest, stem_of, stems_in};
use keswick_backup_folder::folder::parse_stem;
use keswick_base::clock::Timestamp;
use keswick_base::os::atomic_file::parent_of;
use keswick_base::os::files;
use zeroize::Zeroizing;

use super::contents::{ACCESS_FOLDERS, Contents};
use super::{RECORD_FILE, Record, RecoveryKey};
use crate::DeploymentError;
use crate::directory::{DEFAULT_DIRECTORY, refused, root_key_archive};

/// A decrypted directory file.
pub struct Opened {
    /// The backup folder.
    pub(crate) folder: PathBuf,
    /// Start of the file's name.
    pub(crate) stem: String,
    /// ID of the cluster.
    pub(crate) cluster: String,
    /// When the file was written.
    pub(crate) time: Timestamp,
    /// The packed files, without the record.
    pub(crate) contents: Contents,
    /// Stem of a later file of the cluster, which is missing, damaged, for another key, or not the
    /// file that the operator has named.
    pub(crate) later_file: Option<String>,
    known_files: Vec<String>,
}

impl Opened {
    /// Opens the file at `path`, or the newest one in that folder that `key` opens.
    pub fn find(path: &Path, key: &RecoveryKey) -> Result<Self, DeploymentError> {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let (folder, stems) = match stem_of(&name) {
            Some(stem) => (parent_of(path), vec![stem.to_owned()]),
            None => (path, stems_in(path)?),
        };

        let mut first_error = None;
        for stem in &stems {
            match Self::decrypt(folder, stem, key) {
                Ok(opened) => {
                    let newest = Newest::in_folder(folder, &opened.cluster)?;
                    let later_file = newest.map(|file| file.stem).filter(|newest| newest != stem);
                    return Ok(Self {
                        later_file,
                        ..opened
                    });
                }
                Err(error) => first_error.get_or_insert(error),
            };
        }
        Err(refused(&match first_error {
            Some(error) => format!(
                "this recovery key opens no file in '{}'. {}{ENCRYPTED_SUFFIX} is for another \
                 key, or is damaged ({error})",
                path.display(),
                stems[0]
            ),
            None => format!(
                "'{}' has no file *{ENCRYPTED_SUFFIX}. Name a backup folder. If its cluster has \
                 no recovery key, name only your copy of kes-cluster in '--from'",
                path.display()
            ),
        }))
    }

    fn decrypt(folder: &Path, stem: &str, key: &RecoveryKey) -> io::Result<Self> {
        let encrypted = files::read(&folder.join(format!("{stem}{ENCRYPTED_SUFFIX}")));
        let encrypted = encrypted.map_err(io::Error::other)?;
        let mut plain = Decryptor::new_buffered(encrypted.expose())
            .and_then(|file| file.decrypt([&key.0 as _].into_iter()))
            .map_err(io::Error::other)?;
        // Allocate the whole size, so that no reallocation leaves an unwiped copy.
        let mut archive = Zeroizing::new(Vec::with_capacity(encrypted.expose().len()));
        plain.read_to_end(&mut archive)?;

        let mut contents = Contents::default();
        for entry in tar::Archive::new(&archive[..]).entries()? {
            let mut entry = entry?;
            let path = entry.path()?.into_owned();
            if !entry.header().entry_type().is_file() || !is_allowed(&path) {
                return Err(io::Error::other("it has a link, or a foreign path"));
            }
            let mut content = Vec::new();
            entry.read_to_end(&mut content)?;
            contents.0.insert(path, content.into());
        }

        // The name is not authenticated, so an old file could have been renamed.
        let record = contents
            .0
            .remove(&Path::new(DEFAULT_DIRECTORY).join(RECORD_FILE));
        let record = record
            .and_then(|file| serde_json::from_slice::<Record>(file.expose()).ok())
            .filter(|record| record.known_files.last().is_some_and(|own| own == stem));
        let (record, (cluster, time)) = record
            .zip(parse_stem(stem))
            .ok_or_else(|| io::Error::other("it was written under another name"))?;
        Ok(Self {
            folder: folder.to_owned(),
            stem: stem.to_owned(),
            cluster: cluster.to_owned(),
            time: Timestamp::from_seconds(time),
            contents,
            later_file: None,
            known_files: record.known_files,
        })
    }

    /// Describes the later file, if there is one.
    pub(crate) fn later_file_warning(&self) -> Option<String> {
        Some(format!(
            "the copy of kes-cluster from {} is not the newest one. {}{ENCRYPTED_SUFFIX} is later, \
             and may be missing, damaged, or for another recovery key",
            self.time,
            self.later_file.as_ref()?
        ))
    }

    /// Records in the unpacked `directory` where it comes from. It gets the recipient of `key` only
    /// if no later file exists, because the key may have been replaced after a theft.
    pub(crate) fn write_record(
        &self,
        directory: &Path,
        key: &RecoveryKey,
    ) -> Result<(), DeploymentError> {
        Record::edit(directory, |record| {
            record.known_files.clone_from(&self.known_files);
            record.recipient = self.later_file.is_none().then(|| key.recipient());
        })
    }

    /// Adds the root key `id` from an older file to the unpacked `directory`, if that lacks it.
    pub(crate) fn add_root_key(
        &self,
        id: &str,
        directory: &Path,
        key: &RecoveryKey,
    ) -> Result<(), DeploymentError> {
        if self.contents.root_key_ids().contains(id) {
            return Ok(());
        }

        let stems = stems_in(&self.folder)?;
        let mut others = stems
            .iter()
            .filter_map(|stem| Self::decrypt(&self.folder, stem, key).ok())
            .flat_map(|other| other.contents.key_files());
        match others.find(|file| file.keys().all(|(key, _)| key.id().to_string() == id)) {
            Some(file) => root_key_archive::add(directory, &file),
            None => Ok(()),
        }
    }
}

/// Returns whether `path` is that of a file which a directory file may have.
fn is_allowed(path: &Path) -> bool {
    let parts = path.components().collect::<Vec<_>>();
    let has_only_names = parts
        .iter()
        .all(|part| matches!(part, Component::Normal(_)));
    let is_credential = ACCESS_FOLDERS.iter().any(|folder| path.starts_with(folder));
    let is_in_directory = path.starts_with(DEFAULT_DIRECTORY);
    has_only_names
        && ((parts.len() == 2 && is_credential)
            || (matches!(parts.len(), 2 | 3) && is_in_directory))
}
