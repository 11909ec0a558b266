//! The *recovery key*, which restores a cluster together with its backup folder.
//!
//! The key is an identity of [age](https://age-encryption.org), and the operator stores it. The
//! [deployment directory](crate::directory) keeps only its *recipient*, which encrypts but doesn't
//! decrypt. The recipient is secret too: its holder can forge a
//! [directory file](keswick_backup_folder::directory_file), whose inventory runs commands.
//!
//! `contents` selects the files of the directory, [`save`] encrypts them, and [`open`] decrypts
//! them again.

#![expect(
    deprecated,
    reason = "Debian's `age` reads no post-quantum keys. A quantum computer would need the \
              recipient to break X25519, and the recipient is secret"
)]

pub(crate) mod contents;
pub mod open;
pub mod save;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;

use age::secrecy::ExposeSecret as _;
use age::x25519::Identity;
use keswick_base::clock::Timestamp;
use keswick_base::os::files;
use keswick_base::secret::SecretString;
use keswick_base::text::redaction::RECOVERY_KEY_PREFIX;
use keswick_base::text::{decoding, user_input};
use serde::{Deserialize, Serialize};

use crate::DeploymentError;
use crate::directory::{DEFAULT_DIRECTORY, refused};

/// Name of the file in which a new key waits until the operator has stored and confirmed it.
pub const KEY_FILE: &str = "recovery.key";

/// Name of the file with the [`Record`].
pub(crate) const RECORD_FILE: &str = "recovery.json";

/// A recovery key. It wipes itself.
pub struct RecoveryKey(Identity);

impl RecoveryKey {
    /// Parses the first key in `input`, which may also have notes of a password manager.
    pub fn parse(input: &[u8]) -> Result<Self, DeploymentError> {
        String::from_utf8_lossy(&decoding::utf8(input))
            .split(|letter: char| letter.is_whitespace() || user_input::is_quote(letter))
            .find_map(|word| user_input::trim_input(word).parse().ok())
            .map(Self)
            .ok_or_else(|| {
                refused(&format!(
                    "the input has no recovery key, or a mistyped one. The key has 74 characters, \
                     and begins with '{RECOVERY_KEY_PREFIX}'"
                ))
            })
    }

    fn recipient(&self) -> String {
        self.0.to_public().to_string()
    }
}

/// What a directory knows about its recovery key and its directory files.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// Recipient of the confirmed key.
    recipient: Option<String>,
    /// Recipient of a new key that the operator has not confirmed yet.
    unconfirmed: Option<String>,
    /// Stems of the files that this directory has written, or comes from.
    known_files: Vec<String>,
    /// Content digest of the last file that was seen in the backup folder.
    saved: String,
    /// IDs of the root keys in that file.
    saved_root_keys: BTreeSet<String>,
    /// When the operator confirmed the stored key, in Unix seconds, if no deployment has followed.
    confirmed_at: Option<i64>,
}

impl Record {
    /// Reads the record of `directory`. It is empty if the directory has never had a key.
    pub(crate) fn read(directory: &Path) -> Result<Self, DeploymentError> {
        let path = directory.join(RECORD_FILE);
        if !files::exists(&path)? {
            return Ok(Self::default());
        }

        // Don't report the parser's error, which may quote the recipient.
        serde_json::from_slice(&decoding::utf8(files::read(&path)?.expose())).map_err(|_| {
            refused(&format!(
                "'{}' is damaged. {}",
                path.display(),
                save::GET_CURRENT_DIRECTORY
            ))
        })
    }

    fn edit(directory: &Path, change: impl FnOnce(&mut Self)) -> Result<(), DeploymentError> {
        let old = Self::read(directory)?;
        let mut new = old.clone();
        change(&mut new);

        if new != old {
            let text = SecretString::new(serde_json::to_string_pretty(&new)? + "\n");
            let path = directory.join(RECORD_FILE);
            files::write_private(&path, text.expose().as_bytes(), /* replace */ true)?;
        }
        Ok(())
    }

    /// Returns the recipient of new files, or `None` without a key. A confirmed key stays in use
    /// until its successor is confirmed.
    pub(crate) fn recipient(&self) -> Option<&str> {
        self.recipient.as_deref().or(self.unconfirmed.as_deref())
    }
}

/// Writes a new key to [`KEY_FILE`] in `directory`. Returns whether a confirmed key exists.
pub fn create_key(directory: &Path) -> Result<bool, DeploymentError> {
    let path = directory.join(KEY_FILE);
    if files::exists(&path)? {
        return Err(refused(&format!(
            "'{}' has a new key already. Store it, and run 'kes recovery-key confirm'",
            path.display()
        )));
    }

    // Record the key first. After a crash, a record without its file allows another new key.
    let key = RecoveryKey(Identity::generate());
    Record::edit(directory, |record| {
        record.unconfirmed = Some(key.recipient());
    })?;
    let line = SecretString::new([key.0.to_string().expose_secret(), "\n"].concat());
    files::write_private(&path, line.expose().as_bytes(), /* replace */ false)?;
    Ok(Record::read(directory)?.recipient.is_some())
}

/// Returns the operator's steps for a new key. `directory` is quoted for a shell.
pub fn store_steps(directory: &str) -> String {
    let flag = match directory {
        DEFAULT_DIRECTORY => "",
        _ => &format!(" --directory {directory}"),
    };
    format!(
        "The recovery key restores everything from the backup folder. Store it in a password \
         manager, apart from\nthat folder. Then paste it from there into the second \
         command:\n\n    cat {directory}/{KEY_FILE}\n    kes recovery-key confirm{flag}\n"
    )
}

/// Returns a reminder to copy `directory`, or an empty text if it has a recovery key.
pub(crate) fn copy_reminder(directory: &Path) -> &'static str {
    if Record::read(directory).is_ok_and(|record| record.recipient().is_some()) {
        ""
    } else {
        "Update your copy of this directory in a safe place.\n"
    }
}

/// Checks that `stored` is the newest key of `directory`. Then records that, and deletes
/// [`KEY_FILE`]. Returns whether the key was unconfirmed until now.
pub fn confirm_key(directory: &Path, stored: &RecoveryKey) -> Result<bool, DeploymentError> {
    let record = Record::read(directory)?;
    let path = directory.join(KEY_FILE);
    let recipient = Some(stored.recipient());
    let problem = match (&record.unconfirmed, &record.recipient) {
        (None, None) => "the directory has no recovery key; run 'kes recovery-key new'".to_owned(),
        (Some(_), _) if record.unconfirmed != recipient => format!(
            "this is not the new recovery key. Store the line in '{}'. If that file is lost, run \
             'kes recovery-key new'",
            path.display()
        ),
        (None, Some(_)) if record.recipient != recipient => {
            "this is not the directory's recovery key. If that key is lost, run 'kes recovery-key \
             new'"
                .to_owned()
        }
        _ => {
            // Keep `unconfirmed` until the file is gone, so that a crash leaves a warning.
            Record::edit(directory, |record| record.recipient = recipient)?;
            files::remove(&path)?;
            Record::edit(directory, |record| {
                record.unconfirmed = None;
                record.confirmed_at = Some(Timestamp::now().seconds);
            })?;
            return Ok(record.unconfirmed.is_some());
        }
    };
    Err(refused(&problem))
}
