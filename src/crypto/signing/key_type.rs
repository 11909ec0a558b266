//! The types of signing keys, and their names in each API.
//!
//! To add a type, extend `SigningKeyType`. The compiler then lists the rest of this folder. Older
//! releases can't use the type, so `state_machine/record/key.rs` must require a new feature level
//! for it.

use crate::hash::HashAlgorithm;

/// The algorithm and size of a signing key. All versions of a key have the same type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the variants have the standard names")]
pub enum SigningKeyType {
    P256,
    P384,
    P521,
    Secp256k1,
    Ed25519,
    Rsa2048,
    Rsa3072,
    Rsa4096,
    MlDsa44,
    MlDsa65,
    MlDsa87,
}

impl SigningKeyType {
    /// All types.
    pub const ALL: [Self; 11] = [
        Self::P256,
        Self::P384,
        Self::P521,
        Self::Secp256k1,
        Self::Ed25519,
        Self::Rsa2048,
        Self::Rsa3072,
        Self::Rsa4096,
        Self::MlDsa44,
        Self::MlDsa65,
        Self::MlDsa87,
    ];

    /// Returns the type called `name`, or `None` for any other name, such as that of a cipher.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|key_type| key_type.as_str() == name)
    }

    /// Returns the names of all types, for an error message.
    pub fn all_names() -> String {
        Self::ALL.map(Self::as_str).join(", ")
    }

    /// Returns the name in the KES API, in the transit API and in stored keys.
    pub fn as_str(self) -> &'static str {
        self.names().0
    }

    /// Returns the `KeySpec` in the AWS KMS API.
    pub fn aws_key_spec(self) -> &'static str {
        self.names().1
    }

    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::P256 => ("ecdsa-p256", "ECC_NIST_P256"),
            Self::P384 => ("ecdsa-p384", "ECC_NIST_P384"),
            Self::P521 => ("ecdsa-p521", "ECC_NIST_P521"),
            Self::Secp256k1 => ("ecdsa-p256k1", "ECC_SECG_P256K1"),
            Self::Ed25519 => ("ed25519", "ECC_NIST_EDWARDS25519"),
            Self::Rsa2048 => ("rsa-2048", "RSA_2048"),
            Self::Rsa3072 => ("rsa-3072", "RSA_3072"),
            Self::Rsa4096 => ("rsa-4096", "RSA_4096"),
            Self::MlDsa44 => ("mldsa-44", "ML_DSA_44"),
            Self::MlDsa65 => ("mldsa-65", "ML_DSA_65"),
            Self::MlDsa87 => ("mldsa-87", "ML_DSA_87"),
        }
    }

    /// Returns the usual hash function, or `None` if keys of this type sign the message itself
    /// instead of its digest.
    pub fn default_hash(self) -> Option<HashAlgorithm> {
        match self {
            Self::P256 | Self::Secp256k1 | Self::Rsa2048 | Self::Rsa3072 | Self::Rsa4096 => {
                Some(HashAlgorithm::Sha256)
            }
            Self::P384 => Some(HashAlgorithm::Sha384),
            Self::P521 => Some(HashAlgorithm::Sha512),
            Self::Ed25519 | Self::MlDsa44 | Self::MlDsa65 | Self::MlDsa87 => None,
        }
    }

    /// Returns whether this is an RSA type.
    pub fn is_rsa(self) -> bool {
        RSA_TYPES.contains(&self)
    }
}

pub(super) const RSA_TYPES: &[SigningKeyType] = &[
    SigningKeyType::Rsa2048,
    SigningKeyType::Rsa3072,
    SigningKeyType::Rsa4096,
];
