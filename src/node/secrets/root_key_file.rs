//! Parses root key files, without opening [wrapped](keswick_crypto::at_rest::WrappedRootKey) keys.
//!
//! Each line is a plain root key, a wrapped one, or the placeholder `in-memory`.

use std::fmt::Display;
use std::path::Path;

use keswick_base::secret::SecretString;
use keswick_config::KeySource;
use keswick_config::cluster::{parse_key_file, read_key_file};
use keswick_crypto::at_rest::{
    RootKey, RootKeyError, RootKeyId, WRAPPED_KEY_PREFIX, WrappedRootKey,
};

use super::protection::KeyProtection;
use crate::error::NodeError;

/// Line that stands for the root keys that the running node has loaded, but that no other line
/// names. An operator who has lost a root key writes it, so that a reload keeps that key.
pub(crate) const IN_MEMORY: &str = "in-memory";

/// Maximum number of files next to the root key file that are searched for a plain root key.
const NEIGHBOURS_MAX: usize = 200;

/// One line in a root key file.
pub(crate) enum RootKeyLine {
    Plain(RootKey),
    Wrapped(WrappedRootKey),
    /// Placeholder for the root keys that exist only in this node's memory.
    InMemory,
}

impl RootKeyLine {
    fn parse(text: &str) -> Result<Self, String> {
        match text {
            IN_MEMORY => Ok(Self::InMemory),
            text if text.starts_with(WRAPPED_KEY_PREFIX) => WrappedRootKey::parse(text)
                .map(Self::Wrapped)
                .map_err(|error| error.to_string()),
            text => RootKey::parse(text)
                .map(Self::Plain)
                .map_err(|error| error.to_string()),
        }
    }

    /// Returns what opens the key, or `None` for the placeholder.
    pub(super) fn protection(&self) -> Option<KeyProtection> {
        match self {
            Self::Plain(key) => Some(KeyProtection::Plain(key.id())),
            Self::Wrapped(wrapped) => Some(KeyProtection::Wrapped(wrapped.clone())),
            Self::InMemory => None,
        }
    }

    /// Returns the ID of the root key, or `None` for the placeholder.
    pub(super) fn id(&self) -> Option<RootKeyId> {
        match self {
            Self::Plain(key) => Some(key.id()),
            Self::Wrapped(wrapped) => Some(wrapped.id()),
            Self::InMemory => None,
        }
    }
}

/// Reads and parses the root keys from `source`, preserving their order.
pub(crate) fn read(source: &KeySource) -> Result<Vec<RootKeyLine>, NodeError> {
    parse(&source.read()?, source.setting_path())
}

/// Parses the lines of a file. `place` names the file in errors.
fn parse(texts: &[SecretString], place: &str) -> Result<Vec<RootKeyLine>, NodeError> {
    (1..)
        .zip(texts)
        .map(|(number, text)| {
            RootKeyLine::parse(text.expose())
                .map_err(|error| invalid_key_error(place, number, error))
        })
        .collect()
}

/// Returns what opens each root key in `source`.
pub(crate) fn read_protections(source: &KeySource) -> Result<Vec<KeyProtection>, NodeError> {
    Ok(read(source)?
        .iter()
        .filter_map(RootKeyLine::protection)
        .collect())
}

/// Returns the error for a root key in `place`. `number` is the key's position, starting at 1.
pub(super) fn invalid_key_error(place: &str, number: usize, error: impl Display) -> NodeError {
    NodeError::Cluster(format!("{place}: root key {number}: {error}"))
}

/// A root key file that a command has read. It has at least one key.
pub struct RootKeyFile {
    pub(crate) lines: Vec<RootKeyLine>,
    /// The lines of the file, without comments.
    pub text: SecretString,
}

impl RootKeyFile {
    /// Reads the file at `path`. Errors begin with `origin`, such as the name of a flag.
    ///
    /// # Errors
    ///
    /// [`NodeError::Cluster`] if the file can't be read, has an invalid line, or has no key.
    pub fn read(origin: &str, path: &Path) -> Result<Self, NodeError> {
        let place = format!("{origin}: {}", path.display());
        let texts =
            read_key_file(path).map_err(|error| NodeError::Cluster(format!("{place}: {error}")))?;
        Self::from_lines(&place, &texts)
    }

    /// Parses the `content` of a file. Errors begin with `place`.
    ///
    /// # Errors
    ///
    /// [`NodeError::Cluster`] if the file has an invalid line, or no key.
    pub fn parse(place: &str, content: &[u8]) -> Result<Self, NodeError> {
        let texts = parse_key_file(content)
            .map_err(|error| NodeError::Cluster(format!("{place}: {error}")))?;
        Self::from_lines(place, &texts)
    }

    fn from_lines(place: &str, texts: &[SecretString]) -> Result<Self, NodeError> {
        let lines = parse(texts, place)?;
        if lines.iter().all(|line| line.id().is_none()) {
            return Err(NodeError::Cluster(format!(
                "{place}: {}",
                RootKeyError::Missing
            )));
        }

        let parts = texts
            .iter()
            .flat_map(|text| [text.expose(), "\n"])
            .collect::<Vec<_>>();
        Ok(Self {
            lines,
            text: SecretString::new(parts.concat()),
        })
    }

    /// Iterates over what opens each key, and the text of its line.
    pub fn keys(&self) -> impl Iterator<Item = (KeyProtection, &str)> {
        self.lines
            .iter()
            .zip(self.text.expose().lines())
            .filter_map(|(line, text)| Some((line.protection()?, text)))
    }

    /// Returns what opens each key.
    pub fn protections(&self) -> Vec<KeyProtection> {
        self.lines
            .iter()
            .filter_map(RootKeyLine::protection)
            .collect()
    }
}

/// Returns a warning if a file beside the root key file `path`, such as the backup of an editor,
/// has one of the wrapped `keys` in plain text. Skips what can't be read. Blocks.
pub(crate) fn plain_copy_warning(path: &Path, keys: &[KeyProtection]) -> Option<String> {
    let ids = keys
        .iter()
        .filter(|key| key.wrapped().is_some())
        .map(KeyProtection::id)
        .collect::<Vec<_>>();
    if ids.is_empty() {
        return None;
    }

    let path = std::path::absolute(path).ok()?;
    let mut files = path
        .parent()?
        .read_dir()
        .ok()?
        .flatten()
        .take(NEIGHBOURS_MAX)
        .map(|entry| entry.path())
        .filter(|file| *file != path && file.is_file());

    files.find_map(|file| {
        let lines = read_key_file(&file).ok()?;
        let id = lines
            .iter()
            .flat_map(|line| RootKey::parse(line.expose()))
            .find(|key| ids.contains(&key.id()))?
            .id();
        Some(format!(
            "'{}' has root key {id} in plain text, which opens all keys without a service or key \
             shares",
            file.display()
        ))
    })
}
