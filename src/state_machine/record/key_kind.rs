//! The kind of a key, and the text as which it is stored.

use std::fmt;

use keswick_crypto::signing::SigningKeyType;
use serde::{Deserialize, Serialize};

const IMPORTED_FROM_VAULT: &str = "vault:";

const SECRET: &str = "kv:";

/// Start of the text for a signing key. The name of its type follows.
const SIGNING_PREFIX: &str = "pair:";

/// Kind of a key. It is not encrypted, so it shows the key's feature level without a root key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum KeyKind {
    /// An ordinary encryption key.
    Encryption,
    /// An encryption key from Vault.
    ImportedFromVault,
    /// A signing key.
    Signing(SigningKeyType),
    /// A KV secret.
    Secret,
    /// Any other stored text. It counts as an ordinary encryption key, and is stored unchanged.
    Other(String),
}

impl From<String> for KeyKind {
    fn from(text: String) -> Self {
        match text.as_str() {
            "" => Self::Encryption,
            IMPORTED_FROM_VAULT => Self::ImportedFromVault,
            SECRET => Self::Secret,
            other => match other
                .strip_prefix(SIGNING_PREFIX)
                .and_then(SigningKeyType::parse)
            {
                Some(key_type) => Self::Signing(key_type),
                None => Self::Other(text),
            },
        }
    }
}

impl fmt::Display for KeyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Encryption => Ok(()),
            Self::ImportedFromVault => f.write_str(IMPORTED_FROM_VAULT),
            Self::Signing(key_type) => write!(f, "{SIGNING_PREFIX}{}", key_type.as_str()),
            Self::Secret => f.write_str(SECRET),
            Self::Other(text) => f.write_str(text),
        }
    }
}

impl From<KeyKind> for String {
    fn from(kind: KeyKind) -> Self {
        kind.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_stored_text_is_kept() {
        for (text, kind) in [
            ("", KeyKind::Encryption),
            ("vault:", KeyKind::ImportedFromVault),
            ("pair:ed25519", KeyKind::Signing(SigningKeyType::Ed25519)),
            ("pair:new", KeyKind::Other("pair:new".to_owned())),
        ] {
            assert_eq!(KeyKind::from(text.to_owned()), kind);
            assert_eq!(String::from(kind), text);
        }
    }
}
