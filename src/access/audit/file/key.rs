//! Loads and stores the audit log's signing key.
//!
//! The key signs lines of the audit log, and its head file, which identifies the log's last line.
//! An existing log can only be continued with the same key. A new key is therefore generated only
//! if neither file has any content.

use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use keswick_base::os::atomic_file::{self, parent_of, with_suffix};
use keswick_base::os::device::Inode;
use keswick_base::os::system;
use keswick_base::secret::SecretBytes;
use keswick_crypto::signature::SigningKey;

use super::head::head_path;
use crate::audit::error::AuditLogError;

/// The audit log's signing key file, in PKCS#8 PEM format and accessible only to its owner.
///
/// A deleted key file is recreated, because the server needs it to resume the audit log after a
/// restart.
pub(in crate::audit) struct KeyFile {
    path: PathBuf,
    /// Content of the key file, from which a deleted file is recreated.
    text: SecretBytes,
    /// Device and inode numbers of the parent directory, recorded when the key file was opened.
    /// `None` if they couldn't be determined.
    directory: Option<Inode>,
    /// Whether a failure to recreate the missing key file has already been logged.
    is_loss_logged: bool,
}

impl KeyFile {
    /// Loads the signing key from `path`. Generates a new key if there is no key file and no audit
    /// log yet. `log` is the path of the audit log. Also removes the group's permissions from an
    /// existing key file.
    ///
    /// # Errors
    ///
    /// [`AuditLogError`] if the key is invalid, can't be read or created, or is accessible to all
    /// users. Also fails if an audit log exists but the key is missing.
    pub(in crate::audit) fn open(
        path: &Path,
        log: &Path,
    ) -> Result<(Self, SigningKey), AuditLogError> {
        let (text, key) = match find(path, log)? {
            Some(found) => {
                remove_group_access(path);
                found
            }
            None => {
                let (key, pem) = SigningKey::generate()?;
                let text = SecretBytes::new(pem.expose().as_bytes().to_vec());
                write(path, &text).map_err(|source| AuditLogError::io("create", path, source))?;
                (text, key)
            }
        };

        let file = Self {
            path: path.to_owned(),
            text,
            directory: directory_inode(path),
            is_loss_logged: false,
        };
        Ok((file, key))
    }

    /// Rewrites the key file if it is missing.
    pub(in crate::audit) fn rewrite_if_missing(&mut self) {
        let is_missing = matches!(
            self.path.symlink_metadata(),
            Err(error) if error.kind() == ErrorKind::NotFound
        );
        // If the directory's device or inode has changed, the volume is probably unmounted and the
        // key file still exists on it.
        let is_deleted = is_missing && directory_inode(&self.path) == self.directory;
        if !is_deleted {
            self.is_loss_logged = false;
            return;
        }

        let file = self.path.display();
        match write(&self.path, &self.text) {
            Ok(()) => {
                tracing::warn!("missing key file of the audit log restored: {file}");
            }
            Err(error) if !self.is_loss_logged => {
                self.is_loss_logged = true;
                tracing::error!(
                    "failed to restore the missing key file of the audit log: {file}: {error}; \
                     without the key the next start fails"
                );
            }
            Err(_) => {}
        }
    }
}

/// Loads the key file at `path`, and returns its content and the parsed key. Returns `None` if
/// there is no key file and no audit log at `log` yet.
///
/// # Errors
///
/// The same read errors as [`KeyFile::open`].
pub(in crate::audit) fn find(
    path: &Path,
    log: &Path,
) -> Result<Option<(SecretBytes, SigningKey)>, AuditLogError> {
    match read(path) {
        Err(AuditLogError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {
            if log_exists(log) {
                Err(AuditLogError::NoKey {
                    key: path.to_owned(),
                    log: log.to_owned(),
                })
            } else if path.is_symlink() {
                // The target of the link may be on a volume that is not mounted yet.
                Err(AuditLogError::io("read", path, source))
            } else {
                Ok(None)
            }
        }
        found => found.map(Some),
    }
}

/// Reads the audit log's signing key from `path`.
///
/// # Errors
///
/// [`AuditLogError`] if the file is missing, unreadable, invalid, or accessible to all users.
pub fn load_key(path: &Path) -> Result<SigningKey, AuditLogError> {
    read(path).map(|(_, key)| key)
}

/// Returns the content of the key file and the parsed key.
fn read(path: &Path) -> Result<(SecretBytes, SigningKey), AuditLogError> {
    let read_error = |source| AuditLogError::io("read", path, source);
    let text = SecretBytes::new(std::fs::read(path).map_err(read_error)?);

    // Reject a key that all users can access. Access for the group is accepted here, because
    // `KeyFile::open` removes it.
    let mode = system::mode(&std::fs::metadata(path).map_err(read_error)?);
    if mode.is_some_and(|mode| mode & 0o007 != 0) {
        return Err(AuditLogError::OpenKey(path.to_owned()));
    }

    let key = SigningKey::from_pem(text.expose()).map_err(|source| AuditLogError::Key {
        path: path.to_owned(),
        source,
    })?;
    Ok((text, key))
}

/// Removes the permissions of the group from the key file. Kubernetes adds them to all files of a
/// volume with `fsGroup`.
fn remove_group_access(path: &Path) {
    let Some(mode) = path.metadata().ok().and_then(|file| system::mode(&file)) else {
        return;
    };
    if mode & 0o070 == 0 {
        return;
    }

    let file = path.display();
    match system::set_mode(path, mode & 0o700) {
        Ok(()) => tracing::warn!(
            "the key file of the audit log had mode {mode:o}; now only its owner has access: {file}"
        ),
        Err(error) => tracing::warn!(
            "failed to restrict the key file of the audit log to its owner: {file}: {error}"
        ),
    }
}

/// Returns the device and inode of the directory that contains `path`. They change if a volume is
/// mounted or unmounted there.
fn directory_inode(path: &Path) -> Option<Inode> {
    system::inode(&parent_of(path).metadata().ok()?)
}

/// Returns whether the audit log or its head file exists and is not empty.
fn log_exists(log: &Path) -> bool {
    let has_text = |path: &Path| path.metadata().is_ok_and(|metadata| metadata.len() > 0);
    has_text(log) || has_text(&head_path(log))
}

/// Writes the key file atomically, because a partial key would prevent the next start.
fn write(path: &Path, text: &SecretBytes) -> io::Result<()> {
    atomic_file::replace(path, &with_suffix(path, ".new"), 0o600, |file| {
        file.write_all(text.expose())?;
        file.sync_all()
    })
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

    use super::*;

    #[test]
    fn access_of_the_group_is_removed_and_access_of_all_users_is_rejected() {
        let directory = tempfile::tempdir().expect("a directory");
        let (path, log) = (
            directory.path().join("audit.key"),
            directory.path().join("audit.jsonl"),
        );
        KeyFile::open(&path, &log).expect("a key");
        std::fs::set_permissions(&path, Permissions::from_mode(0o660)).expect("a mode");
        KeyFile::open(&path, &log).expect("the key");
        assert_eq!(path.metadata().expect("the key").mode() & 0o777, 0o600);
        std::fs::set_permissions(&path, Permissions::from_mode(0o644)).expect("a mode");
        assert!(matches!(
            KeyFile::open(&path, &log),
            Err(AuditLogError::OpenKey(_))
        ));
    }

    #[test]
    fn the_key_file_is_private_despite_leftovers_of_an_interrupted_start() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("audit.key");
        let leftover = directory.path().join("audit.key.new");
        std::fs::write(&leftover, "half a key").expect("written");
        let readable = Permissions::from_mode(0o644);
        std::fs::set_permissions(&leftover, readable).expect("readable for others");
        let log = directory.path().join("audit.jsonl");
        let (_file, created) = KeyFile::open(&path, &log).expect("a key");
        let mode = std::fs::metadata(&path).expect("the key").mode();
        assert_eq!(mode & 0o777, 0o600);
        let loaded = load_key(&path).expect("the same key");
        assert_eq!(loaded.public_key(), created.public_key());
        assert!(!leftover.exists());
    }

    #[test]
    fn a_link_to_a_missing_key_is_not_replaced_with_a_new_key() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("audit.key");
        std::os::unix::fs::symlink("volume/audit.key", &path).expect("a link");
        assert!(KeyFile::open(&path, &directory.path().join("audit.jsonl")).is_err());
        assert!(path.is_symlink());
    }
}
