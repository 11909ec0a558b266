//! Describes what opens a root key: the file alone, unseal services, or
//! [key shares](keswick_crypto::at_rest::KeyShare).
//!
//! A root key file has one root key on each line. A line is either the plain key or a
//! [wrapped](keswick_crypto::at_rest::WrappedRootKey) key.

use std::collections::BTreeSet;
use std::fmt;

use keswick_crypto::at_rest::{RootKeyId, ShareSetMetadata, WrappedRootKey};

/// A line of a root key file, without any secret. It displays the ways to open the key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KeyProtection {
    /// The line is the root key itself.
    Plain(RootKeyId),
    /// Wrapped by services, split into key shares, or both.
    Wrapped(WrappedRootKey),
}

impl KeyProtection {
    /// Returns the ID of the root key.
    pub fn id(&self) -> RootKeyId {
        match self {
            Self::Plain(id) => *id,
            Self::Wrapped(wrapped) => wrapped.id(),
        }
    }

    /// Returns the wrapped key, or `None` for a plain one.
    pub fn wrapped(&self) -> Option<&WrappedRootKey> {
        match self {
            Self::Plain(_) => None,
            Self::Wrapped(wrapped) => Some(wrapped),
        }
    }

    /// Returns the set of key shares, or `None` if the key has none.
    pub fn shares(&self) -> Option<&ShareSetMetadata> {
        self.wrapped()?.shares()
    }

    /// Returns the names of the services that have wrapped the key.
    pub fn services(&self) -> impl Iterator<Item = &str> {
        self.wrapped()
            .into_iter()
            .flat_map(WrappedRootKey::services)
    }

    /// Returns the services that have wrapped the key, but are not among the `configured` ones.
    pub fn unconfigured_services(&self, configured: &[String]) -> Vec<&str> {
        self.services()
            .filter(|name| !configured.iter().any(|other| other == name))
            .collect()
    }

    /// Returns whether a node with the `configured` services has any way to open the key.
    pub fn can_open_with(&self, configured: &[String]) -> bool {
        self.wrapped().is_none_or(|key| {
            key.shares().is_some()
                || configured
                    .iter()
                    .any(|name| key.ciphertext_for(name).is_some())
        })
    }

    /// Returns a warning about the `configured` services that have not wrapped the key. Returns
    /// `None` if all have.
    pub fn unused_services_warning(&self, configured: &[String]) -> Option<String> {
        let names = configured
            .iter()
            .map(String::as_str)
            .filter(|name| self.services().all(|other| other != *name));
        let names = service_list(names)?;

        let id = self.id();
        Some(match self {
            Self::Plain(_) => {
                format!("root key {id} is stored in plain text, although {names} could wrap it")
            }
            Self::Wrapped(_) => format!("{names} did not wrap root key {id}, and cannot open it"),
        })
    }

    /// Describes the ways to open the key, and names the services among them that are missing from
    /// the `configured` ones.
    pub(crate) fn describe_for(&self, configured: &[String]) -> String {
        match service_list(self.unconfigured_services(configured)) {
            Some(missing) => format!("{self}, but `cluster.root_key.unseal` lacks {missing}"),
            None => self.to_string(),
        }
    }
}

/// Returns a warning if a root key has several lines in `keys`.
pub(crate) fn repeated_key_warning(keys: &[KeyProtection]) -> Option<String> {
    let mut seen_ids = BTreeSet::new();
    let key = keys.iter().find(|key| !seen_ids.insert(key.id()))?;
    Some(format!(
        "root key {} has several lines in `cluster.root_key`: a start needs all of them, only the \
         last key shares count, and a plain line reveals the key",
        key.id()
    ))
}

/// Formats `names` like "services 'a' and 'b'". Returns `None` if there are none.
pub fn service_list<'a>(names: impl IntoIterator<Item = &'a str>) -> Option<String> {
    match &Vec::from_iter(names)[..] {
        [] => None,
        [name] => Some(format!("service '{name}'")),
        names => Some(format!("services '{}'", names.join("' and '"))),
    }
}

impl fmt::Display for KeyProtection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let services = self.services().map(|name| format!("service '{name}'"));
        let shares = self
            .shares()
            .map(|set| format!("{} of its {} key shares", set.threshold(), set.count()));

        write!(f, "root key {} ", self.id())?;
        match &services.chain(shares).collect::<Vec<_>>()[..] {
            [] => f.write_str("is stored in plain text, and needs no service or key shares"),
            [way] => write!(f, "opens only with {way}"),
            ways => write!(f, "opens with {}", ways.join(" or ")),
        }
    }
}
