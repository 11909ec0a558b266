//! The parameters of a signature, and the reasons for which a key rejects them.

use super::key_type::{RSA_TYPES, SigningKeyType};
use crate::hash::HashAlgorithm;

/// How a signature is made or verified. As in Vault, a key ignores the options that don't apply to
/// its type.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SignatureOptions {
    /// Hash function for ECDSA and RSA, or `None` for [`SigningKeyType::default_hash`].
    pub hash: Option<HashAlgorithm>,
    /// Whether the request names the hash function `none`.
    pub has_no_hash: bool,
    /// Whether the input for ECDSA or RSA is the digest of the message.
    pub is_prehashed: bool,
    /// Padding of an RSA signature.
    pub padding: RsaPadding,
    /// Salt length of an RSA signature with the padding PSS.
    pub salt_length: SaltLength,
    /// Whether an ECDSA signature has the fixed length that JWS requires, instead of being DER.
    pub is_jws: bool,
    /// An algorithm that the key must support. It replaces the hash function, the padding and the
    /// salt length.
    pub aws_algorithm: Option<&'static AwsAlgorithm>,
}

/// Padding of an RSA signature.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RsaPadding {
    /// RSASSA-PSS.
    #[default]
    Pss,
    /// RSASSA-PKCS1-v1_5.
    Pkcs1,
    /// Any other name, which only RSA keys reject.
    Unknown,
}

/// Length of the salt in a PSS signature.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SaltLength {
    /// The length of a digest.
    #[default]
    Hash,
    /// The longest salt when signing. When verifying, that length or the length of a digest.
    Auto,
    /// This number of bytes, which must be one of those two lengths.
    Bytes(usize),
}

/// Error from making or verifying a signature.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SignatureError {
    /// The signature is not that of the message.
    Mismatch,
    /// The key has no such version.
    UnknownVersion,
    /// The version is disabled, removed or erased.
    DisabledVersion,
    /// The requested algorithm is for another type of key.
    UnfitAlgorithm,
    /// The options or the digest are invalid for this key. The text says why.
    InvalidInput(&'static str),
    /// The cryptographic library has failed, or has rejected the stored key.
    Failed,
}

/// A `SigningAlgorithm` of the AWS KMS API.
#[derive(PartialEq, Eq, Debug)]
pub struct AwsAlgorithm {
    /// Name of the algorithm.
    pub name: &'static str,
    key_types: &'static [SigningKeyType],
    hash: Option<HashAlgorithm>,
    padding: RsaPadding,
}

/// The algorithms in the order in which AWS lists them. The order matters, because the client
/// cosign signs with the first algorithm that is listed for a key.
static AWS_ALGORITHMS: [AwsAlgorithm; 11] = {
    use HashAlgorithm::{Sha256, Sha384, Sha512};
    use SigningKeyType::{Ed25519, MlDsa44, MlDsa65, MlDsa87, P256, P384, P521, Secp256k1};
    [
        AwsAlgorithm::for_types("ECDSA_SHA_256", &[P256, Secp256k1]),
        AwsAlgorithm::for_types("ECDSA_SHA_384", &[P384]),
        AwsAlgorithm::for_types("ECDSA_SHA_512", &[P521]),
        AwsAlgorithm::for_types("ED25519_SHA_512", &[Ed25519]),
        AwsAlgorithm::for_types("ML_DSA_SHAKE_256", &[MlDsa44, MlDsa65, MlDsa87]),
        AwsAlgorithm::rsa("RSASSA_PKCS1_V1_5_SHA_256", Sha256, RsaPadding::Pkcs1),
        AwsAlgorithm::rsa("RSASSA_PKCS1_V1_5_SHA_384", Sha384, RsaPadding::Pkcs1),
        AwsAlgorithm::rsa("RSASSA_PKCS1_V1_5_SHA_512", Sha512, RsaPadding::Pkcs1),
        AwsAlgorithm::rsa("RSASSA_PSS_SHA_256", Sha256, RsaPadding::Pss),
        AwsAlgorithm::rsa("RSASSA_PSS_SHA_384", Sha384, RsaPadding::Pss),
        AwsAlgorithm::rsa("RSASSA_PSS_SHA_512", Sha512, RsaPadding::Pss),
    ]
};

impl AwsAlgorithm {
    const fn for_types(name: &'static str, key_types: &'static [SigningKeyType]) -> Self {
        Self {
            name,
            key_types,
            hash: None,
            padding: RsaPadding::Pss,
        }
    }

    const fn rsa(name: &'static str, hash: HashAlgorithm, padding: RsaPadding) -> Self {
        Self {
            name,
            key_types: RSA_TYPES,
            hash: Some(hash),
            padding,
        }
    }

    /// Returns the algorithm called `name`, or `None` if it is not supported.
    pub fn parse(name: &str) -> Option<&'static Self> {
        AWS_ALGORITHMS
            .iter()
            .find(|algorithm| algorithm.name == name)
    }

    /// Returns the names of the algorithms that keys of `key_type` support.
    pub fn names_for(key_type: SigningKeyType) -> Vec<&'static str> {
        AWS_ALGORITHMS
            .iter()
            .filter(|algorithm| algorithm.key_types.contains(&key_type))
            .map(|algorithm| algorithm.name)
            .collect()
    }
}

pub(super) const WRONG_DIGEST_LENGTH: SignatureError = SignatureError::InvalidInput(
    "the input does not have the length of a digest of the hash algorithm",
);

impl SignatureOptions {
    /// Checks that the options suit a key of `key_type` and `input`. Returns them with the default
    /// hash function filled in, and with the parameters of the AWS algorithm, if there is one.
    pub(super) fn resolve(
        self,
        key_type: SigningKeyType,
        input: &[u8],
    ) -> Result<Self, SignatureError> {
        let hashes_input = key_type.default_hash().is_some() && !self.is_prehashed;
        if self.has_no_hash && (key_type.is_rsa() || hashes_input) {
            return Err(SignatureError::InvalidInput(
                "invalid hash algorithm; 'none' needs 'prehashed' with ECDSA, and is not supported \
                 with RSA",
            ));
        }

        let Some(algorithm) = self.aws_algorithm else {
            return Ok(Self {
                hash: self.hash.or(key_type.default_hash()),
                ..self
            });
        };

        if !algorithm.key_types.contains(&key_type) {
            return Err(SignatureError::UnfitAlgorithm);
        }

        let hash = algorithm.hash.or(key_type.default_hash());
        if self.is_prehashed {
            let hash = hash.ok_or(SignatureError::InvalidInput(
                "this algorithm signs messages, not digests",
            ))?;
            if input.len() != hash.digest_bytes() {
                return Err(WRONG_DIGEST_LENGTH);
            }
        }

        Ok(Self {
            hash,
            padding: algorithm.padding,
            salt_length: SaltLength::Hash,
            ..self
        })
    }
}
