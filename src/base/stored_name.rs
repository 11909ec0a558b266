//! Names in a cluster's state, where keys and KV secrets have the same kinds of records.
//!
//! Only this file knows how the two differ: a secret is stored as `/MOUNT/PATH`, and no key name
//! has a slash.
//!
//! Code that walks over all key records also meets the secrets, and must tell them apart with
//! `StoredName`.

const SECRET_MARK: char = '/';

/// A text that sorts after the stored names of all secrets, and not after any key name: in
/// ASCII, `0` directly follows the slash with which the secrets start.
pub const AFTER_SECRET_NAMES: &str = "0";

/// What a *stored name* refers to. That is the name of a key or a KV secret in a cluster's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoredName<'a> {
    /// The key with this name.
    Key(&'a str),
    /// The KV secret with this `MOUNT/PATH`.
    Secret(&'a str),
}

impl<'a> StoredName<'a> {
    /// Decodes a stored name, without validating it.
    pub fn decode(stored: &'a str) -> Self {
        stored
            .strip_prefix(SECRET_MARK)
            .map_or(Self::Key(stored), Self::Secret)
    }

    /// Returns the stored form. A prefix of a name gives a prefix of its stored form.
    pub fn encode(self) -> String {
        match self {
            Self::Key(name) => name.to_owned(),
            Self::Secret(path) => format!("{SECRET_MARK}{path}"),
        }
    }

    /// Returns the name or path that clients use.
    pub fn for_clients(self) -> &'a str {
        match self {
            Self::Key(text) | Self::Secret(text) => text,
        }
    }

    /// Returns whether the name refers to a key.
    pub fn is_key(self) -> bool {
        matches!(self, Self::Key(_))
    }

    /// Returns whether the name refers to a KV secret.
    pub fn is_secret(self) -> bool {
        self.secret_path().is_some()
    }

    /// Returns `MOUNT/PATH`, or `None` if the name refers to no secret.
    pub fn secret_path(self) -> Option<&'a str> {
        match self {
            Self::Key(_) => None,
            Self::Secret(path) => Some(path),
        }
    }
}
