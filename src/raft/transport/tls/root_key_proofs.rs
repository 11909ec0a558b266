//! Proofs in a node's certificate that the node has a root key.
//!
//! A node can get a valid certificate from a join secret, without having the root key that encrypts
//! the stored keys. That must not be enough to change policies, which would give access to all
//! keys.
//!
//! Each proof is an HMAC of the certificate's public key, under a key that is derived from one root
//! key. It is therefore useless in any other certificate.

use keswick_base::secret::Key256;
use keswick_crypto::at_rest::Keyring;
use keswick_crypto::hmac::sum_with;
use rcgen::CustomExtension;
use subtle::ConstantTimeEq as _;
use x509_parser::certificate::X509Certificate;

/// Object identifier of the certificate extension, below the arc for self-assigned identifiers.
/// Older releases ignore the extension, because it is not critical.
const EXTENSION: [u64; 3] = [2, 25, 0x6b65_732d_726f_6f74];

/// DER tag of an OCTET STRING. The extension is a single string with all proofs.
const OCTET_STRING: u8 = 0x04;

const PROOF_BYTES: usize = 16;

/// Maximum number of proofs; any further ones are dropped. Seven proofs take 112 bytes, and DER
/// encodes a length below 128 in one byte.
const PROOFS_MAX: usize = 7;

/// Keys that create and verify proofs, one for each root key of this node.
#[derive(Clone, PartialEq, Eq, Default)]
pub(super) struct ProofKeys(Vec<Key256>);

impl ProofKeys {
    pub(super) fn of(keyring: &Keyring) -> Self {
        let keys = keyring
            .keys()
            .iter()
            .map(|key| key.derive(b"kes cluster tls", b"kes/root-key-proof/1"))
            .collect();
        Self(keys)
    }

    /// Returns the proofs for a certificate with `public_key`.
    pub(super) fn prove(&self, public_key: [u8; 32]) -> RootKeyProofs {
        RootKeyProofs::new(public_key, self.proofs_for(&public_key))
    }

    /// Returns whether `presented` proves the possession of one of this node's root keys.
    pub(super) fn verify(&self, presented: &RootKeyProofs) -> bool {
        self.proofs_for(&presented.public_key)
            .any(|expected| presented.iter().any(|proof| proof.ct_eq(&expected).into()))
    }

    fn proofs_for(&self, public_key: &[u8; 32]) -> impl Iterator<Item = [u8; PROOF_BYTES]> {
        self.0.iter().map(move |key| {
            // A proof is the HMAC, truncated to its first `PROOF_BYTES` bytes.
            let hmac = sum_with(key.as_slice(), public_key);
            std::array::from_fn(|index| hmac[index])
        })
    }
}

/// The unverified proofs of one certificate. They are verified at each use, because this node's
/// root keys can change while a connection is open. The default value has no proofs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct RootKeyProofs {
    public_key: [u8; 32],
    proofs: [Option<[u8; PROOF_BYTES]>; PROOFS_MAX],
}

impl RootKeyProofs {
    fn new(public_key: [u8; 32], mut proofs: impl Iterator<Item = [u8; PROOF_BYTES]>) -> Self {
        Self {
            public_key,
            proofs: std::array::from_fn(|_| proofs.next()),
        }
    }

    /// Reads the proofs of `certificate`. Returns `None` if it has no valid extension.
    pub(super) fn read(certificate: &X509Certificate<'_>) -> Option<Self> {
        let public_key = &certificate.public_key().subject_public_key.data;
        let extension = certificate
            .extensions()
            .iter()
            .find(|extension| extension.oid.iter().is_some_and(|arcs| arcs.eq(EXTENSION)))?;
        let [OCTET_STRING, _length, proofs @ ..] = extension.value else {
            return None;
        };

        let proofs = proofs.as_chunks().0.iter().copied();
        Some(Self::new(public_key[..].try_into().ok()?, proofs))
    }

    pub(super) fn to_extension(self) -> CustomExtension {
        let proofs: Vec<u8> = self.iter().flatten().copied().collect();
        // The conversion can't fail, because of `PROOFS_MAX`.
        let length = u8::try_from(proofs.len()).unwrap_or_default();
        CustomExtension::from_oid_content(&EXTENSION, [&[OCTET_STRING, length], &*proofs].concat())
    }

    fn iter(&self) -> impl Iterator<Item = &[u8; PROOF_BYTES]> {
        self.proofs.iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use keswick_crypto::at_rest::RootKey;

    use super::*;

    fn keys(seeds: &[u8]) -> ProofKeys {
        let key = |seed: &u8| RootKey::from_bytes(Key256::new([*seed; 32]));
        ProofKeys::of(&Keyring::new(seeds.iter().map(key).collect()).expect("a keyring"))
    }

    #[test]
    fn a_proof_needs_a_common_root_key_and_its_own_certificate() {
        let proofs = keys(&[1, 2]).prove([7; 32]);
        assert!(keys(&[3, 2]).verify(&proofs));
        assert!(!keys(&[3]).verify(&proofs));
        assert!(!keys(&[1]).verify(&RootKeyProofs::default()));
        let copied = RootKeyProofs {
            public_key: [8; 32],
            ..proofs
        };
        assert!(!keys(&[1]).verify(&copied));
    }
}
