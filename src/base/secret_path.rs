//! Paths of the secrets that storage systems keep in the KV API.

use std::fmt;

use crate::stored_name::StoredName;

/// Maximum length of `MOUNT/PATH`. The ID of a secret's record adds 47 bytes to the path, and must
/// fit into 255 bytes.
pub const SECRET_PATH_BYTES_MAX: usize = 200;

/// The text is not a valid path. The message doesn't quote the path, because clients classify
/// errors by searching the message for certain words, which a path could contain.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "invalid path: MOUNT/PATH can have {SECRET_PATH_BYTES_MAX} bytes of letters, digits and \
     -_.@:=+/, without empty, '.' or '..' segments"
)]
pub struct InvalidSecretPath;

/// The validated path of a *KV secret*: a versioned JSON value that a client stores through Vault's
/// key-value API. The path starts with a *KV mount*, the prefix under which that API serves the
/// secret, such as `secret`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SecretPath(String);

impl SecretPath {
    /// Parses `MOUNT/PATH`.
    ///
    /// # Errors
    ///
    /// [`InvalidSecretPath`] if `text` is too long, or has an invalid segment or only one.
    pub fn parse(text: &str) -> Result<Self, InvalidSecretPath> {
        let name = StoredName::Secret(text).encode();
        if is_valid_secret_name(&name) {
            Ok(Self(name))
        } else {
            Err(InvalidSecretPath)
        }
    }

    /// Returns the name under which the secret is stored.
    pub fn stored_name(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for SecretPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(StoredName::decode(&self.0).for_clients())
    }
}

/// Returns whether a secret can be stored under `name`.
pub fn is_valid_secret_name(name: &str) -> bool {
    let path = StoredName::decode(name).secret_path();
    path.is_some_and(|path| path.contains('/') && is_valid_folder(path))
}

/// Returns whether `path` is a valid mount or a folder below one. It must have no final slash.
pub fn is_valid_folder(path: &str) -> bool {
    has_only_path_characters(path)
        && path.len() <= SECRET_PATH_BYTES_MAX
        && path.split('/').all(|part| !matches!(part, "" | "." | ".."))
}

/// Returns whether each character of `text` can occur in a path. All are safe in a URL.
pub fn has_only_path_characters(text: &str) -> bool {
    text.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.@:=+/".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name::is_valid_key_name;
    use crate::stored_name::AFTER_SECRET_NAMES;

    #[test]
    fn a_path_has_a_mount_and_plain_segments() {
        let longest = format!("m/{}", "x".repeat(198));
        for text in ["m/1", "a/b/c", "m/-_.@:=+", "m/...", &longest] {
            let path = SecretPath::parse(text).unwrap();
            assert_eq!(path.to_string(), text);
            assert!(!is_valid_key_name(path.stored_name()));
            assert!(path.stored_name() < AFTER_SECRET_NAMES);
        }

        let too_long = longest + "x";
        let invalid = [
            "", "m", "m/", "/m/p", "m//p", "m/./p", "m/..", "m/a b", "m/~", "m/*", "m/%41", "m/ä",
            &too_long,
        ];
        for text in invalid {
            assert_eq!(SecretPath::parse(text), Err(InvalidSecretPath), "{text}");
        }
    }

    #[test]
    fn no_key_name_sorts_among_the_secrets() {
        for first in '\0'..'\x7f' {
            let name = format!("{first}x");
            assert!(!is_valid_key_name(&name) || *name >= *AFTER_SECRET_NAMES);
        }
    }
}
