//! Node keys, which let a restarted node get its root key back from the other nodes.
//!
//! While a node has the root key, it derives a *possession proof* from the root key and its own
//! public key. After a restart, any node that holds the root key can verify this proof. That node
//! then encrypts the root key to the restarted node's public key (HPKE, RFC 9180). The proof and
//! the response are useless to anyone else.

use keswick_base::secret::{Key256, SecretString};
use keswick_base::text::redaction::NODE_KEY_PREFIX;
use rustls::crypto::aws_lc_rs::hpke::DH_KEM_X25519_HKDF_SHA256_AES_256 as HPKE;
use rustls::crypto::hpke::{EncapsulatedSecret, Hpke as _, HpkePrivateKey, HpkePublicKey};
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

use super::key_text::{KeyTextError, KeyTextFormat};
use super::root_key::{RootKey, RootKeyId};
use crate::random::with_fresh_seed;

/// Length in bytes of a node's private key, its public key, and an HPKE encapsulated key.
const PART_BYTES: usize = 32;

const TEXT: KeyTextFormat = KeyTextFormat {
    prefix: NODE_KEY_PREFIX,
    label: b"kes node key",
};

/// HPKE `info` string for encrypting a root key to a node.
const PURPOSE: &[u8] = b"kes root key for a member/1";

/// Error from generating, parsing or using a node key.
#[derive(thiserror::Error, Clone, PartialEq, Debug)]
pub enum NodeKeyError {
    /// The text is not a node key.
    #[error("invalid node key: {0}")]
    Text(#[from] KeyTextError),
    /// The HPKE operation failed.
    #[error("failed to encrypt for a node: {0}")]
    Hpke(#[from] rustls::Error),
}

/// The key pair of a node. Wiped on drop.
pub struct NodeKey {
    private: Key256,
    public: [u8; PART_BYTES],
}

impl NodeKey {
    /// Generates a random node key.
    ///
    /// # Errors
    ///
    /// [`NodeKeyError::Hpke`] if the random number generator fails.
    pub fn generate() -> Result<Self, NodeKeyError> {
        let (public, private) = with_fresh_seed(|| HPKE.generate_key_pair())
            .ok_or(rustls::Error::FailedToGetRandomBytes)?;
        let private = Key256::from_slice(private.secret_bytes());
        let public = public.0.try_into().ok();
        let (Some(private), Some(public)) = (private, public) else {
            return Err(KeyTextError::Length.into());
        };
        Ok(Self { private, public })
    }

    /// Parses the text form.
    ///
    /// # Errors
    ///
    /// [`NodeKeyError::Text`] if `text` is not a valid node key.
    pub fn parse(text: &str) -> Result<Self, NodeKeyError> {
        let bytes = TEXT.read::<{ 2 * PART_BYTES }>(text)?;
        let (private, public) = bytes.split_at(PART_BYTES);
        let private = Key256::from_slice(private).ok_or(KeyTextError::Length)?;
        let public = public.try_into().map_err(|_| KeyTextError::Length)?;
        Ok(Self { private, public })
    }

    /// Returns the text form, which [`Self::parse`] accepts.
    pub fn to_text(&self) -> SecretString {
        let mut bytes = Zeroizing::new([0; 2 * PART_BYTES]);
        bytes[..PART_BYTES].copy_from_slice(self.private.as_slice());
        bytes[PART_BYTES..].copy_from_slice(&self.public);
        TEXT.write(&bytes)
    }

    /// Returns the public key, to which other nodes encrypt the root key.
    pub fn public(&self) -> &[u8] {
        &self.public
    }

    /// Decrypts the root key that another node has sent, or returns `None` if the response is
    /// invalid. `id` is the expected root key ID, and `node` is this node's ID.
    pub fn open(&self, node: u64, id: RootKeyId, response: &[u8]) -> Option<RootKey> {
        let (encapsulated, sealed) = response.split_at_checked(PART_BYTES)?;
        let private = HpkePrivateKey::from(self.private.to_vec());
        let plaintext = HPKE.open(
            &EncapsulatedSecret(encapsulated.to_vec()),
            PURPOSE,
            &context(node, id),
            sealed,
            &private,
        );
        let plaintext = Zeroizing::new(plaintext.ok()?);

        let key = RootKey::from_bytes(Key256::from_slice(&plaintext)?);
        (key.id() == id).then_some(key)
    }
}

/// Computes a proof that a node has held the root key. The proof is bound to the node's ID and
/// public key, and any holder of the root key can verify it.
pub fn possession_proof(key: &RootKey, node: u64, public: &[u8]) -> Key256 {
    let purpose = [b"kes/node/1".as_slice(), &node.to_be_bytes(), public].concat();
    key.derive(b"kes node key", &purpose)
}

/// Encrypts the root key to another node's public key. Returns `None` if `proof` is not a valid
/// proof that the node once held this root key.
///
/// # Errors
///
/// [`NodeKeyError::Hpke`] if `public` is not a valid public key.
pub fn encrypt_for(
    key: &RootKey,
    node: u64,
    public: &[u8],
    proof: &[u8],
) -> Result<Option<Vec<u8>>, NodeKeyError> {
    if !bool::from(possession_proof(key, node, public).ct_eq(proof)) {
        return Ok(None);
    }

    let public = HpkePublicKey(public.to_vec());
    let (encapsulated, sealed) =
        HPKE.seal(PURPOSE, &context(node, key.id()), key.expose(), &public)?;
    Ok(Some([encapsulated.0, sealed].concat()))
}

/// Returns the associated data that binds an encrypted root key to its ID and to the receiving
/// node.
fn context(node: u64, id: RootKeyId) -> [u8; 16] {
    let mut context = [0; 16];
    context[..8].copy_from_slice(&node.to_be_bytes());
    context[8..].copy_from_slice(&id.0);
    context
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_had_the_root_key_gets_it_back() {
        let (key, other) = (RootKey::generate(), RootKey::generate());
        let (key, other) = (key.expect("a root key"), other.expect("a root key"));
        let node = NodeKey::generate().expect("a node key");
        let node = NodeKey::parse(node.to_text().expose()).expect("a node key");
        let proof = possession_proof(&key, 7, node.public());
        let respond = |key: &RootKey, id, public: &[u8], proof: &Key256| {
            encrypt_for(key, id, public, proof.as_slice()).expect("a valid public key")
        };
        let response = respond(&key, 7, node.public(), &proof).expect("a valid proof");
        let root_key = node.open(7, key.id(), &response).expect("the root key");
        assert_eq!(root_key.expose(), key.expose());

        // The exchange must fail with a different node ID, node key or root key.
        let thief = NodeKey::generate().expect("a node key");
        assert!(respond(&key, 8, node.public(), &proof).is_none());
        assert!(respond(&key, 7, thief.public(), &proof).is_none());
        assert!(respond(&other, 7, node.public(), &proof).is_none());
        assert!(thief.open(7, key.id(), &response).is_none());
        assert!(node.open(8, key.id(), &response).is_none());
        assert!(node.open(7, other.id(), &response).is_none());
        for length in 0..response.len() {
            assert!(node.open(7, key.id(), &response[..length]).is_none());
        }
    }

    #[test]
    fn invalid_node_keys_are_rejected() {
        let key = RootKey::generate().expect("a root key");
        let public = [1; 5];
        let proof = possession_proof(&key, 7, &public);
        assert!(encrypt_for(&key, 7, &public, proof.as_slice()).is_err());
    }
}
