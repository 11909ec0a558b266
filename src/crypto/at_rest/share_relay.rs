//! Lets [sealed nodes](keswick_base::phase::Phase::Sealed) exchange the shares that they have
//! received. The shares are encrypted, and only nodes that once had the root key can decrypt them.

use keswick_base::secret::Key256;
use zeroize::Zeroizing;

use super::key_share::KeyShare;
use super::root_key::RootKey;
use crate::cipher::{Cipher, SecretKey};
use crate::random;

/// Associated data of the encrypted shares.
const PURPOSE: &[u8] = b"kes key shares for members/1";

/// Key that encrypts key shares in transit between nodes. It is derived from the root key, but
/// can't decrypt stored data.
#[derive(Clone)]
pub struct ShareTransportKey(Key256);

impl ShareTransportKey {
    /// Derives the transport key from the root key.
    pub fn from_root_key(key: &RootKey) -> Self {
        Self(key.derive(b"kes share relay", b"kes/relay/1"))
    }

    /// Restores a transport key from the output of [`Self::expose`]. Returns `None` if the length
    /// is wrong.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        Key256::from_slice(bytes).map(Self)
    }

    /// Returns the raw transport key.
    pub fn expose(&self) -> &[u8] {
        self.0.as_slice()
    }

    /// Encrypts `shares` for the other nodes. Returns `None` if `shares` is empty or the random
    /// number generator fails.
    pub fn seal(&self, shares: &[KeyShare]) -> Option<Vec<u8>> {
        let texts: Vec<_> = shares.iter().map(KeyShare::to_text).collect();
        let length = texts.iter().map(|text| text.expose().len() + 1).sum();
        // Allocate only once, because a growing string would leave unwiped copies in memory.
        let mut plaintext = Zeroizing::new(String::with_capacity(length));
        for text in &texts {
            plaintext.push_str(text.expose());
            plaintext.push('\n');
        }

        let random = random::array().ok()?;
        let sealed = self
            .key()
            .seal(&random, plaintext.as_bytes(), PURPOSE)
            .ok()?;
        (!shares.is_empty()).then_some(sealed)
    }

    /// Decrypts the shares that another node has sent. Returns no shares if the message is not
    /// authentic.
    pub fn open(&self, sealed: &[u8]) -> Vec<KeyShare> {
        let Ok(texts) = self.key().open(sealed, PURPOSE) else {
            return Vec::new();
        };
        let texts = str::from_utf8(texts.expose()).unwrap_or_default();
        texts
            .lines()
            .filter_map(|text| KeyShare::parse(text).ok())
            .collect()
    }

    fn key(&self) -> SecretKey {
        SecretKey::new(Cipher::Aes256, self.0.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::at_rest::key_share::split;

    #[test]
    fn only_nodes_that_had_the_root_key_read_its_shares() {
        let (key, other) = (RootKey::generate(), RootKey::generate());
        let (key, other) = (key.expect("a root key"), other.expect("a root key"));
        let (_, shares) = split(&key, 3, 5).expect("shares");
        let relay = ShareTransportKey::from_root_key(&key);
        let sealed = relay.seal(&shares[1..3]).expect("sealed");
        let restored_relay = ShareTransportKey::from_slice(relay.expose()).expect("a secret");
        let numbers = |relay: &ShareTransportKey, sealed: &[u8]| {
            let opened = relay.open(sealed);
            opened.iter().map(KeyShare::number).collect::<Vec<_>>()
        };
        assert_eq!(numbers(&restored_relay, &sealed), [2, 3]);
        assert!(numbers(&ShareTransportKey::from_root_key(&other), &sealed).is_empty());
        for length in 0..sealed.len() {
            assert!(numbers(&relay, &sealed[..length]).is_empty());
        }
        assert!(relay.seal(&[]).is_none());
    }
}
