//! HMACs with a key from the keystore. Only the Vault transit API offers other hash functions than
//! SHA-256.

use std::sync::Arc;

use hmac::digest::block_api::BlockSizeUser;
use hmac::digest::{Digest, FixedOutput};
use hmac::{Hmac, KeyInit, Mac, SimpleHmac};
use keswick_base::secret::{Key256, with_wiped_stack};
use sha2::Sha256;
use zeroize::{Zeroize, Zeroizing};

use crate::hash::HashAlgorithm;

/// A key for HMACs, ready for use.
#[derive(Clone)]
pub struct HmacKey {
    bytes: Key256,
    state: KeyedState,
}

impl HmacKey {
    /// Creates an HMAC key from raw key bytes.
    pub fn new(bytes: Key256) -> Self {
        Self {
            state: KeyedState::new(&bytes),
            bytes,
        }
    }

    /// Returns the raw key.
    pub fn bytes(&self) -> &Key256 {
        &self.bytes
    }

    /// Computes the HMAC-SHA-256 of `message`.
    ///
    /// Hot path: uses the precomputed key state and doesn't allocate.
    pub fn sum(&self, message: &[u8]) -> [u8; 32] {
        *self.state.sum(message)
    }

    /// Computes the HMAC of `message` with the function `hash`.
    pub fn sum_by(&self, hash: HashAlgorithm, message: &[u8]) -> Vec<u8> {
        let sum = match hash {
            HashAlgorithm::Sha256 => return self.sum(message).to_vec(),
            HashAlgorithm::Sha224 => sum_once::<sha2::Sha224>,
            HashAlgorithm::Sha384 => sum_once::<sha2::Sha384>,
            HashAlgorithm::Sha512 => sum_once::<sha2::Sha512>,
            HashAlgorithm::Sha3_224 => sum_once::<sha3::Sha3_224>,
            HashAlgorithm::Sha3_256 => sum_once::<sha3::Sha3_256>,
            HashAlgorithm::Sha3_384 => sum_once::<sha3::Sha3_384>,
            HashAlgorithm::Sha3_512 => sum_once::<sha3::Sha3_512>,
        };
        with_wiped_stack(|| sum(&self.bytes, message))
    }
}

/// Computes an HMAC with the hash function `D`, without a precomputed key state.
fn sum_once<D: Digest + BlockSizeUser>(key: &Key256, message: &[u8]) -> Vec<u8> {
    #[expect(clippy::expect_used, reason = "a key of HMAC may have any length")]
    let hmac = SimpleHmac::<D>::new_from_slice(key.as_slice()).expect("a key");
    hmac.chain_update(message).finalize_fixed().to_vec()
}

/// Computes the HMAC-SHA-256 of `message` with a key of any length.
pub fn sum_with(key: &[u8], message: &[u8]) -> Zeroizing<[u8; 32]> {
    #[expect(clippy::expect_used, reason = "a key of HMAC may have any length")]
    let mut hmac = Hmac::<Sha256>::new_from_slice(key).expect("a key");
    hmac.update(message);

    let mut output = hmac.finalize_fixed();
    let sum = Zeroizing::new(output.0);
    output.as_mut_slice().zeroize();
    sum
}

/// State of HMAC-SHA-256 after processing the key. It is as secret as the key, so it is on the heap
/// like a [`Key256`], and wiped on drop. Clones share the state.
#[derive(Clone)]
pub(crate) struct KeyedState(Arc<Hmac<Sha256>>);

impl KeyedState {
    pub(crate) fn new(key: &Key256) -> Self {
        with_wiped_stack(|| {
            // Zero-pad the key to the 64-byte block size, as HMAC would, in order to use the
            // infallible constructor.
            let mut block = [0; 64];
            block[..key.len()].copy_from_slice(key.as_slice());
            Self(Arc::new(Hmac::new((&block).into())))
        })
    }

    pub(crate) fn sum(&self, message: &[u8]) -> Zeroizing<[u8; 32]> {
        let mut hmac = Hmac::clone(&self.0);
        hmac.update(message);

        let mut output = hmac.finalize_fixed();
        let sum = Zeroizing::new(output.0);
        output.as_mut_slice().zeroize();
        sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_vectors::{self, Vector};

    #[test]
    fn sums_match_the_vectors() {
        let vectors = test_vectors::load(include_str!("testdata/hmac.json"));
        assert!(!vectors.is_empty());
        for vector in vectors {
            let key = HmacKey::new(vector.key("hmac_key"));
            let message = vector.base64("message");
            assert_eq!(key.sum(&message).as_slice(), vector.base64("sum"));
            assert!(*key.bytes() == vector.key("hmac_key"));
        }
    }
}
