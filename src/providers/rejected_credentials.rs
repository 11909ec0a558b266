//! Remembers on disk which credentials a service has rejected. A server that is restarted again and
//! again would otherwise lock the account for all servers.
//!
//! Each rejection is a file whose name is a digest of the credentials. Corrected credentials have
//! another digest, so they are sent immediately. The digest is short and is never logged, because a
//! rejected PIN may be close to the right one.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use keswick_base::os::system;
use keswick_base::text::printable::escape_for_display;
use sha2::{Digest as _, Sha256};

/// Prefix of the files of rejected logins, whose cause may be fixed at the service.
const LOGIN_PREFIX: &str = "login-";

/// Directory with the files. Only a server sets it, because other commands don't restart in a loop.
static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();

/// Makes this process remember rejected credentials below the directory `cache`.
pub fn remember_in(cache: &Path) {
    DIRECTORY.get_or_init(|| cache.join("rejected-credentials"));
}

/// Allows all rejected logins to be sent again. Rejected PINs stay blocked.
pub fn forget_logins() {
    let Some(Ok(files)) = DIRECTORY.get().map(std::fs::read_dir) else {
        return;
    };

    for file in files.flatten() {
        if file
            .file_name()
            .as_encoded_bytes()
            .starts_with(LOGIN_PREFIX.as_bytes())
        {
            // Ignore the error: the message of the next login names the directory.
            let _ = std::fs::remove_file(file.path());
        }
    }
}

/// Identifies credentials whose repeated rejection locks an account.
pub(crate) struct CredentialRecord {
    file_name: String,
    /// How long the credentials are not sent after a rejection. `None` means forever.
    pause: Option<Duration>,
}

impl CredentialRecord {
    /// Identifies a login by its `parts`: the service, the account and the secret. A rejection
    /// blocks it for `pause`.
    pub(crate) fn of_login(parts: &[&[u8]], pause: Duration) -> Self {
        Self {
            file_name: format!("{LOGIN_PREFIX}{}", digest(parts)),
            pause: Some(pause),
        }
    }

    /// Identifies a PIN by its `parts`: the device and the PIN. A rejection blocks it until its
    /// file is deleted.
    #[cfg(feature = "pkcs11")]
    pub(crate) fn of_pin(parts: &[&[u8]]) -> Self {
        Self {
            file_name: format!("pin-{}", digest(parts)),
            pause: None,
        }
    }

    /// Returns the digest that identifies the credentials.
    #[cfg(feature = "pkcs11")]
    pub(crate) fn id(&self) -> &str {
        &self.file_name
    }

    /// Returns an error message if the credentials must not be sent, because they have been
    /// rejected.
    pub(crate) fn earlier_rejection(&self) -> Option<String> {
        self.rejection_in(DIRECTORY.get()?)
    }

    /// Records that the credentials were rejected for `reason`. Returns whether the record was
    /// written.
    pub(crate) fn record_rejection(&self, reason: &str) -> bool {
        let Some(directory) = DIRECTORY.get() else {
            return false;
        };

        let result = self.write(directory, reason);
        if let Err(error) = &result {
            let directory = directory.display();
            tracing::warn!(%error, "failed to write to '{directory}'; a restart sends the rejected \
                                    credentials again");
        }
        result.is_ok()
    }

    fn write(&self, directory: &Path, reason: &str) -> std::io::Result<()> {
        system::create_private_directories(directory)?;
        std::fs::write(directory.join(&self.file_name), reason)
    }

    fn rejection_in(&self, directory: &Path) -> Option<String> {
        let path = directory.join(&self.file_name);
        let reason = std::fs::read_to_string(&path).ok()?;

        let duration = match self.pause {
            Some(pause) => {
                // A record from the future counts as expired, so that a wrong clock doesn't block
                // logins for long.
                let rejected_at = path.metadata().ok()?.modified().ok()?;
                let age = rejected_at.elapsed().ok()?;
                let remaining = pause.checked_sub(age)?;
                format!(" for {} minutes", remaining.as_secs().div_ceil(60))
            }
            None => String::new(),
        };

        Some(format!(
            "{}. These credentials were rejected before, and are not sent again{duration}; correct \
             them, or delete the directory '{}'",
            escape_for_display(&reason),
            directory.display()
        ))
    }
}

/// Returns a digest of 12 bits. It tells corrected credentials from rejected ones in all but one of
/// 4096 cases, and many PINs have the same digest.
fn digest(parts: &[&[u8]]) -> String {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update(part.len().to_be_bytes());
        hash.update(part);
    }
    let hash = hash.finalize();
    format!("{:02x}{:x}", hash[0], hash[1] >> 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_rejected_credentials_are_blocked_and_only_for_the_pause() {
        let folder = tempfile::tempdir().expect("a folder");
        let login = |secret: &[u8], seconds| {
            CredentialRecord::of_login(&[b"role", secret], Duration::from_secs(seconds))
        };
        login(b"wrong", 3600)
            .write(folder.path(), "HTTP 400")
            .expect("written");
        let message = login(b"wrong", 3600)
            .rejection_in(folder.path())
            .expect("blocked");
        assert!(
            message.starts_with("HTTP 400. ")
                && message.contains("60 minutes")
                && !message.contains(LOGIN_PREFIX),
            "{message}"
        );
        assert_eq!(login(b"right", 3600).rejection_in(folder.path()), None);
        assert_eq!(login(b"wrong", 0).rejection_in(folder.path()), None);
    }
}
