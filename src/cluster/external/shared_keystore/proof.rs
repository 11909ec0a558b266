//! Proofs that a node knows the value of a key.

use keswick_base::name::KeyName;
use keswick_base::secret::{Key256, SecretBytes};
use keswick_crypto::hmac::HmacKey;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

/// Returns an HMAC that proves knowledge of `value` without revealing it.
pub(super) fn proof(nonce: &[u8], name: &str, value: &SecretBytes) -> Vec<u8> {
    let digest: [u8; 32] = Sha256::digest(value.expose()).into();
    let Some(key) = Key256::from_slice(&digest) else {
        return Vec::new();
    };

    let message = [nonce, name.as_bytes()].concat();
    HmacKey::new(key).sum(&message).to_vec()
}

/// Returns whether another node's proof `expected` was made with `value`.
pub(super) fn is_proof_of(
    nonce: &[u8],
    name: KeyName<'_>,
    value: &SecretBytes,
    expected: &[u8],
) -> bool {
    proof(nonce, name.as_str(), value).ct_eq(expected).into()
}
