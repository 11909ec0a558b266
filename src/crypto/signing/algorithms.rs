//! Translates key types and options to the parameters of aws-lc-rs.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use aws_lc_rs::digest::{self, Digest};
use aws_lc_rs::rsa::{KeySize, RsaPssSaltLength};
use aws_lc_rs::signature as lc;

use super::key_type::SigningKeyType;
use super::options::{
    RsaPadding, SaltLength, SignatureError, SignatureOptions, WRONG_DIGEST_LENGTH,
};
use crate::hash::HashAlgorithm;

/// The library's parameters for a key type.
pub(crate) enum Algorithm {
    Ecdsa(Curve),
    Ed25519,
    Rsa(KeySize),
    MlDsa(
        &'static lc::PqdsaSigningAlgorithm,
        &'static lc::PqdsaVerificationAlgorithm,
    ),
}

/// Index of the DER encoding in an array that has one item for each encoding of ECDSA signatures.
pub(super) const DER: usize = 0;
/// Index of the fixed-length encoding, which JSON Web Signatures (JWS) use.
const JWS: usize = 1;

/// Returns the index of the encoding of ECDSA signatures that `options` select.
pub(super) fn encoding_index(options: SignatureOptions) -> usize {
    if options.is_jws { JWS } else { DER }
}

/// The parameters of an ECDSA curve. The library has separate algorithms for the two encodings of a
/// signature, so the arrays are indexed by [`DER`] and [`JWS`].
pub(crate) struct Curve {
    pub(crate) signing: [&'static lc::EcdsaSigningAlgorithm; 2],
    pub(super) verifying: [&'static lc::EcdsaVerificationAlgorithm; 2],
    hash: &'static digest::Algorithm,
    /// Length of a private key, and of each coordinate of a public key.
    pub(crate) number_bytes: usize,
}

impl Algorithm {
    pub(crate) fn of(key_type: SigningKeyType) -> Self {
        match key_type {
            SigningKeyType::P256 => Self::Ecdsa(Curve {
                signing: [
                    &lc::ECDSA_P256_SHA256_ASN1_SIGNING,
                    &lc::ECDSA_P256_SHA256_FIXED_SIGNING,
                ],
                verifying: [&lc::ECDSA_P256_SHA256_ASN1, &lc::ECDSA_P256_SHA256_FIXED],
                hash: &digest::SHA256,
                number_bytes: 32,
            }),
            SigningKeyType::P384 => Self::Ecdsa(Curve {
                signing: [
                    &lc::ECDSA_P384_SHA384_ASN1_SIGNING,
                    &lc::ECDSA_P384_SHA384_FIXED_SIGNING,
                ],
                verifying: [&lc::ECDSA_P384_SHA384_ASN1, &lc::ECDSA_P384_SHA384_FIXED],
                hash: &digest::SHA384,
                number_bytes: 48,
            }),
            SigningKeyType::P521 => Self::Ecdsa(Curve {
                signing: [
                    &lc::ECDSA_P521_SHA512_ASN1_SIGNING,
                    &lc::ECDSA_P521_SHA512_FIXED_SIGNING,
                ],
                verifying: [&lc::ECDSA_P521_SHA512_ASN1, &lc::ECDSA_P521_SHA512_FIXED],
                hash: &digest::SHA512,
                number_bytes: 66,
            }),
            SigningKeyType::Secp256k1 => Self::Ecdsa(Curve {
                signing: [
                    &lc::ECDSA_P256K1_SHA256_ASN1_SIGNING,
                    &lc::ECDSA_P256K1_SHA256_FIXED_SIGNING,
                ],
                verifying: [
                    &lc::ECDSA_P256K1_SHA256_ASN1,
                    &lc::ECDSA_P256K1_SHA256_FIXED,
                ],
                hash: &digest::SHA256,
                number_bytes: 32,
            }),
            SigningKeyType::Ed25519 => Self::Ed25519,
            SigningKeyType::Rsa2048 => Self::Rsa(KeySize::Rsa2048),
            SigningKeyType::Rsa3072 => Self::Rsa(KeySize::Rsa3072),
            SigningKeyType::Rsa4096 => Self::Rsa(KeySize::Rsa4096),
            SigningKeyType::MlDsa44 => Self::MlDsa(&lc::ML_DSA_44_SIGNING, &lc::ML_DSA_44),
            SigningKeyType::MlDsa65 => Self::MlDsa(&lc::ML_DSA_65_SIGNING, &lc::ML_DSA_65),
            SigningKeyType::MlDsa87 => Self::MlDsa(&lc::ML_DSA_87_SIGNING, &lc::ML_DSA_87),
        }
    }
}

impl Curve {
    /// Returns the digest to sign for `input`.
    ///
    /// The library accepts only digests of the curve's own hash function. ECDSA takes the leftmost
    /// bits of a digest as a number, so cutting a longer digest, or putting zeros before a shorter
    /// one, doesn't change the signature.
    pub(super) fn digest(
        &self,
        input: &[u8],
        options: SignatureOptions,
    ) -> Result<Digest, SignatureError> {
        let digest = digest_of(input, options);
        // These are the digest lengths of the supported hash functions.
        if ![28, 32, 48, 64].contains(&digest.len()) {
            return Err(WRONG_DIGEST_LENGTH);
        }

        let length = self.hash.output_len();
        let mut padded = [0; digest::MAX_OUTPUT_LEN];
        let copied_bytes = digest.len().min(length);
        padded[length - copied_bytes..length].copy_from_slice(&digest[..copied_bytes]);
        Digest::import_less_safe(&padded[..length], self.hash).map_err(|_| SignatureError::Failed)
    }
}

/// The library's parameters for one combination of padding, hash function and salt length.
pub(super) struct RsaScheme {
    pub(super) signing: lc::RsaSignatureEncoding,
    pub(super) verifying: lc::RsaParameters,
}

/// Index of PKCS #1 v1.5 in the result of `rsa_schemes!`.
const PKCS1: usize = 0;
/// Index of PSS with the longest possible salt.
const PSS_LONGEST_SALT: usize = 1;
/// Index of PSS with a salt that is as long as a digest.
const PSS_DIGEST_SALT: usize = 2;

/// Returns the three schemes of one hash function, given the names of the library's constants.
macro_rules! rsa_schemes {
    ($pkcs1:ident, $verify_pkcs1:ident, $pss:ident, $verify_pss:ident) => {{
        static SCHEMES: [RsaScheme; 3] = [
            RsaScheme {
                signing: lc::$pkcs1,
                verifying: lc::$verify_pkcs1,
            },
            RsaScheme {
                signing: lc::$pss.with_pss_salt_length(RsaPssSaltLength::Max),
                verifying: lc::$verify_pss.with_pss_salt_length(RsaPssSaltLength::Max),
            },
            RsaScheme {
                signing: lc::$pss,
                verifying: lc::$verify_pss,
            },
        ];
        &SCHEMES
    }};
}

/// Returns the digest to sign for `input`, and the schemes that `options` allow. New signatures use
/// the first scheme.
pub(super) fn rsa_parameters(
    modulus_bytes: usize,
    input: &[u8],
    options: SignatureOptions,
) -> Result<(Digest, &'static [RsaScheme]), SignatureError> {
    let (hash, schemes) = match options.hash {
        Some(HashAlgorithm::Sha256) => (
            &digest::SHA256,
            rsa_schemes!(
                RSA_PKCS1_SHA256,
                RSA_PKCS1_2048_8192_SHA256,
                RSA_PSS_SHA256,
                RSA_PSS_2048_8192_SHA256
            ),
        ),
        Some(HashAlgorithm::Sha384) => (
            &digest::SHA384,
            rsa_schemes!(
                RSA_PKCS1_SHA384,
                RSA_PKCS1_2048_8192_SHA384,
                RSA_PSS_SHA384,
                RSA_PSS_2048_8192_SHA384
            ),
        ),
        Some(HashAlgorithm::Sha512) => (
            &digest::SHA512,
            rsa_schemes!(
                RSA_PKCS1_SHA512,
                RSA_PKCS1_2048_8192_SHA512,
                RSA_PSS_SHA512,
                RSA_PSS_2048_8192_SHA512
            ),
        ),
        _ => {
            return Err(SignatureError::InvalidInput(
                "RSA keys support the hash algorithms sha2-256, sha2-384 and sha2-512",
            ));
        }
    };

    let scheme_range = match options.padding {
        RsaPadding::Pkcs1 => PKCS1..=PKCS1,
        RsaPadding::Pss => pss_schemes(options.salt_length, modulus_bytes, hash.output_len())?,
        RsaPadding::Unknown => {
            return Err(SignatureError::InvalidInput(
                "unsupported rsa signature algorithm; use pss or pkcs1v15",
            ));
        }
    };

    let digest = Digest::import_less_safe(&digest_of(input, options), hash)
        .map_err(|_| WRONG_DIGEST_LENGTH)?;
    Ok((digest, &schemes[scheme_range]))
}

/// Returns the indexes of the PSS schemes that `salt_length` allows.
fn pss_schemes(
    salt_length: SaltLength,
    modulus_bytes: usize,
    digest_bytes: usize,
) -> Result<RangeInclusive<usize>, SignatureError> {
    // Besides the salt, the encoded message has a digest and two fixed bytes (RFC 8017, 9.1.1).
    let longest_salt = modulus_bytes - digest_bytes - 2;
    match salt_length {
        SaltLength::Auto => Ok(PSS_LONGEST_SALT..=PSS_DIGEST_SALT),
        SaltLength::Hash => Ok(PSS_DIGEST_SALT..=PSS_DIGEST_SALT),
        SaltLength::Bytes(bytes) if bytes == longest_salt => {
            Ok(PSS_LONGEST_SALT..=PSS_LONGEST_SALT)
        }
        SaltLength::Bytes(bytes) if bytes == digest_bytes => Ok(PSS_DIGEST_SALT..=PSS_DIGEST_SALT),
        SaltLength::Bytes(_) => Err(SignatureError::InvalidInput(
            "this salt length is not supported; use 'auto' or 'hash'",
        )),
    }
}

fn digest_of(input: &[u8], options: SignatureOptions) -> Cow<'_, [u8]> {
    match options.hash {
        Some(hash) if !options.is_prehashed => hash.digest(input).into(),
        _ => input.into(),
    }
}
