//! Reads root keys and join secrets as text, from a file or from the configuration itself.
//!
//! The secrets are read when a node starts, not when the configuration is parsed, because other
//! commands that load the configuration don't need them.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::str::Utf8Error;

use keswick_base::os::os_error;
use keswick_base::secret::SecretString;
use keswick_base::text::{decoding, user_input};
use zeroize::Zeroizing;

use crate::cluster::{KeySource, SharedSecretKind, SharedSecretLocation};
use crate::error::ConfigError;

/// Maximum size of a key file. Enough for a hundred keys with a comment each.
const FILE_BYTES_MAX: usize = 64 << 10;

impl KeySource {
    /// Returns a source that reads root keys from the file at `path`.
    pub fn root_keys_from_file(path: &Path) -> Self {
        Self {
            kind: SharedSecretKind::RootKey,
            place: SharedSecretLocation::File(path.to_owned()),
        }
    }

    /// Returns the file with the keys, or `None` if they are in the configuration itself.
    pub fn file(&self) -> Option<&Path> {
        match &self.place {
            SharedSecretLocation::File(path) => Some(path),
            SharedSecretLocation::Value(_) => None,
        }
    }

    /// Reads the keys as text, in their configured order and without validating them. Returns at
    /// least one key.
    ///
    /// # Errors
    ///
    /// [`ConfigError::Cluster`] if there is no key, or the file cannot be read.
    pub fn read(&self) -> Result<Vec<SecretString>, ConfigError> {
        let keys = match &self.place {
            SharedSecretLocation::File(path) => read_key_file(path)
                .map_err(|error| self.invalid(format!("{}: {error}", path.display())))?,
            SharedSecretLocation::Value(list) => {
                user_input::split_list(list.expose()).map(secret).collect()
            }
        };

        if keys.is_empty() {
            return Err(self.invalid(format!("no {} found", self.kind.name())));
        }
        Ok(keys)
    }

    /// Returns the path of the setting that defines this source, such as `cluster.root_key.file`.
    pub fn setting_path(&self) -> &'static str {
        match (self.kind, &self.place) {
            (SharedSecretKind::RootKey, SharedSecretLocation::File(_)) => "cluster.root_key.file",
            (SharedSecretKind::RootKey, SharedSecretLocation::Value(_)) => "cluster.root_key.value",
            (SharedSecretKind::JoinSecret, SharedSecretLocation::File(_)) => {
                "cluster.join_secret.file"
            }
            (SharedSecretKind::JoinSecret, SharedSecretLocation::Value(_)) => {
                "cluster.join_secret.value"
            }
        }
    }

    fn invalid(&self, problem: String) -> ConfigError {
        ConfigError::Cluster {
            key: self.setting_path().to_owned(),
            problem,
        }
    }
}

impl SharedSecretKind {
    /// Returns a human-readable name for this kind of secret.
    pub fn name(self) -> &'static str {
        match self {
            Self::RootKey => "root key",
            Self::JoinSecret => "join secret",
        }
    }
}

/// Reads a file with one key per line, without validating the keys. The error is a message for the
/// user.
pub fn read_key_file(path: &Path) -> Result<Vec<SecretString>, String> {
    parse_key_file(&read_file(path)?)
}

/// Returns the keys in the `content` of a file, without comments.
///
/// # Errors
///
/// A message for the user if the content is not text.
pub fn parse_key_file(content: &[u8]) -> Result<Vec<SecretString>, String> {
    parse_key_lines(&decoding::utf8(content)).map_err(|_| "not a text file".to_owned())
}

/// Reads the file at `path`, up to the size limit. The error is a message for the user.
fn read_file(path: &Path) -> Result<Zeroizing<Vec<u8>>, String> {
    let to_message = |error: io::Error| os_error::reason(&error);
    let file = File::open(path).map_err(to_message)?;

    // Allocate the full capacity now, because reallocation would leave copies of the keys in
    // memory.
    let mut content = Zeroizing::new(Vec::with_capacity(FILE_BYTES_MAX + 1));
    // Read one byte more than the limit, to detect a file that is too large.
    file.take(FILE_BYTES_MAX as u64 + 1)
        .read_to_end(&mut content)
        .map_err(to_message)?;

    if content.len() > FILE_BYTES_MAX {
        return Err(format!("more than {FILE_BYTES_MAX} bytes"));
    }
    Ok(content)
}

/// Parses one key per line. `#` starts a comment, which may be in any encoding.
fn parse_key_lines(content: &[u8]) -> Result<Vec<SecretString>, Utf8Error> {
    content
        .split(|byte| matches!(byte, b'\n' | b'\r'))
        .map(|line| {
            let before_comment = line.split(|byte| *byte == b'#').next().unwrap_or_default();
            std::str::from_utf8(before_comment).map(user_input::trim_input)
        })
        .filter(|key| !matches!(key, Ok("")))
        .map(|key| key.map(secret))
        .collect()
}

fn secret(text: &str) -> SecretString {
    SecretString::new(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(source: &KeySource) -> Result<Vec<String>, String> {
        match source.read() {
            Ok(keys) => Ok(keys.iter().map(|key| key.expose().to_owned()).collect()),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn a_file_has_one_key_per_line() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("root.key");
        let source = KeySource::root_keys_from_file(&path);
        std::fs::write(&path, "# of 2026\n kes:root:v1:b # new\r\n\nkes:root:v1:a")
            .expect("written");
        let expected = ["kes:root:v1:b", "kes:root:v1:a"].map(str::to_owned);
        assert_eq!(read(&source), Ok(expected.to_vec()));

        let text = "# von Jörg\r\n\"kes:root:v1:b\"\r\nkes:root:v1:a\r\n";
        let utf16: Vec<u8> = "\u{feff}"
            .encode_utf16()
            .chain(text.encode_utf16())
            .flat_map(u16::to_le_bytes)
            .collect();
        std::fs::write(&path, utf16).expect("written");
        assert_eq!(read(&source), Ok(expected.to_vec()));

        // A comment in a Windows code page.
        std::fs::write(&path, b"# J\xf6rg\nkes:root:v1:b\nkes:root:v1:a\n").expect("written");
        assert_eq!(read(&source), Ok(expected.to_vec()));

        let error_with = |problem: &str| {
            Err(format!(
                "kesconf: invalid cluster config: cluster.root_key.file: {problem}"
            ))
        };
        std::fs::write(&path, "# nothing\n").expect("written");
        assert_eq!(read(&source), error_with("no root key found"));
        let path_text = path.display();
        std::fs::write(&path, b"kes:root:v1:\xff").expect("written");
        assert_eq!(
            read(&source),
            error_with(&format!("{path_text}: not a text file"))
        );
        std::fs::write(&path, "x".repeat(FILE_BYTES_MAX + 1)).expect("written");
        assert_eq!(
            read(&source),
            error_with(&format!("{path_text}: more than 65536 bytes"))
        );
        std::fs::remove_file(&path).expect("removed");
        let expected = format!("{path_text}: no such file or directory");
        assert_eq!(read(&source), error_with(&expected));
    }

    #[test]
    fn a_value_has_comma_separated_keys() {
        let source = |text: &str| KeySource {
            kind: SharedSecretKind::JoinSecret,
            place: SharedSecretLocation::Value(SecretString::new(text.to_owned())),
        };
        let expected = ["a", "b"].map(str::to_owned);
        assert_eq!(read(&source("a, b,")), Ok(expected.to_vec()));
        assert_eq!(
            read(&source(" , ")),
            Err(
                "kesconf: invalid cluster config: cluster.join_secret.value: no join secret found"
                    .to_owned()
            )
        );
    }
}
