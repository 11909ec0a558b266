//! Join secrets, which the nodes of a cluster can use instead of the root key to authenticate each
//! other.

use hkdf::Hkdf;
use keswick_base::secret::{Key256, SecretString};
use keswick_base::text::redaction::JOIN_SECRET_PREFIX;

use super::key_text::{KeyTextError, KeyTextFormat};
use super::root_key::expand;
use crate::random::{self, RandomError};

const TEXT: KeyTextFormat = KeyTextFormat {
    prefix: JOIN_SECRET_PREFIX,
    label: b"kes join secret",
};

/// Error from parsing a join secret.
#[derive(thiserror::Error, Clone, Copy, PartialEq, Eq, Debug)]
#[error("invalid join secret: {0}")]
pub struct JoinSecretError(#[from] KeyTextError);

/// A *join secret*: a random 256-bit secret that admits a node to a cluster. It can't decrypt
/// stored data. Wiped on drop.
#[derive(Clone)]
pub struct JoinSecret(Key256);

impl JoinSecret {
    /// Generates a random join secret.
    ///
    /// # Errors
    ///
    /// [`RandomError`] if the system's random number generator fails.
    pub fn generate() -> Result<Self, RandomError> {
        Ok(Self(random::key()?))
    }

    /// Parses the text form, ignoring surrounding whitespace.
    ///
    /// # Errors
    ///
    /// [`JoinSecretError`] if `text` is not a valid join secret.
    pub fn parse(text: &str) -> Result<Self, JoinSecretError> {
        Ok(Self(TEXT.read_key(text)?))
    }

    /// Returns the text form, which [`Self::parse`] accepts.
    pub fn to_text(&self) -> SecretString {
        TEXT.write(&self.0)
    }

    /// Returns an ID that reveals nothing about the secret. It is derived like that of a root key.
    pub fn id(&self) -> String {
        super::RootKey::from_bytes(self.authority_seed())
            .id()
            .to_string()
    }

    /// Derives the seed of the CA that issues the nodes' certificates.
    pub fn authority_seed(&self) -> Key256 {
        let prk = Hkdf::new(Some(b"kes cluster join"), self.0.as_slice());
        expand(&prk, &[b"kes/tls/1"])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::at_rest::RootKey;

    #[test]
    fn a_join_secret_does_not_parse_as_a_root_key() {
        let secret = JoinSecret(Key256::new([7; 32]));
        let text = secret.to_text();
        let text = text.expose();
        assert!(text.starts_with("kes:join:v1:"), "{text}");
        let parsed = JoinSecret::parse(&format!(" {text}\n")).expect("a join secret");
        assert_eq!(*parsed.0, [7; 32]);
        // Changing the prefix doesn't turn a join secret into a root key.
        let renamed = text.replace("join", "root");
        assert!(RootKey::parse(&renamed).is_err());
        let root_key = RootKey::from_bytes(Key256::new([7; 32]));
        let seed_from_root_key = root_key.derive(b"kes cluster tls", b"kes/tls/1");
        assert!(secret.authority_seed() != seed_from_root_key);
        let error = JoinSecret::parse("kes:root:v1:x")
            .err()
            .expect("no join secret")
            .to_string();
        assert_eq!(error, "invalid join secret: must begin with 'kes:join:v1:'");
    }
}
