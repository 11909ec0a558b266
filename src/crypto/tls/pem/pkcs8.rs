//! Encrypted private keys in PKCS#8 (RFC 5958), as OpenSSL writes them today: PBES2 with PBKDF2
//! (RFC 8018).
//!
//! The crate `pkcs8` is not used, because it rejects salts of more than 32 bytes, which
//! `openssl pkcs8 -saltlen` writes.

use std::num::NonZeroU32;

use aws_lc_rs::pbkdf2;
use zeroize::Zeroizing;

use super::encryption::{Algorithm, decrypt_with};
use super::{Decrypted, PemError};
use crate::der;

/// Maximum number of PBKDF2 iterations. More would take seconds and doesn't occur in practice.
const ITERATIONS_MAX: u32 = 20_000_000;

// Object identifiers in DER.
const PBES2: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x05\x0d";
const PBKDF2: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x05\x0c";
const HMAC_SHA1: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x02\x07";
const HMAC_SHA256: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x02\x09";
const HMAC_SHA384: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x02\x0a";
const HMAC_SHA512: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x02\x0b";
const DES_EDE3_CBC: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x03\x07";
const AES128_CBC: &[u8] = b"\x60\x86\x48\x01\x65\x03\x04\x01\x02";
const AES192_CBC: &[u8] = b"\x60\x86\x48\x01\x65\x03\x04\x01\x16";
const AES256_CBC: &[u8] = b"\x60\x86\x48\x01\x65\x03\x04\x01\x2a";

/// The fields of an `EncryptedPrivateKeyInfo`.
struct EncryptedKeyInfo<'a> {
    hmac: pbkdf2::Algorithm,
    salt: &'a [u8],
    iterations: NonZeroU32,
    algorithm: Algorithm,
    iv: &'a [u8],
    content: &'a [u8],
}

/// Decrypts the content of an `ENCRYPTED PRIVATE KEY` block.
pub(super) fn decrypt(der: &[u8], password: &[u8]) -> Result<Decrypted, PemError> {
    let encrypted = parse(der).ok_or(PemError::EncryptedPkcs8)?;

    let mut key = Zeroizing::new(vec![0_u8; encrypted.algorithm.key_bytes()]);
    pbkdf2::derive(
        encrypted.hmac,
        encrypted.iterations,
        encrypted.salt,
        password,
        &mut key,
    );

    decrypt_with(encrypted.algorithm, &key, encrypted.iv, encrypted.content)
}

/// Parses an `EncryptedPrivateKeyInfo`. Returns `None` if it is malformed or uses an unsupported
/// scheme.
///
/// ```text
/// SEQUENCE {
///     SEQUENCE {                                    encryption scheme
///         PBES2,
///         SEQUENCE {
///             SEQUENCE {                            key derivation
///                 PBKDF2,
///                 SEQUENCE { salt, iterations, key length (optional), HMAC (optional) }
///             },
///             SEQUENCE { cipher, IV }
///         }
///     },
///     encrypted content
/// }
/// ```
fn parse(der: &[u8]) -> Option<EncryptedKeyInfo<'_>> {
    let fields = der::take_only_element(der::SEQUENCE, der)?;
    let (scheme, content) = der::take(der::SEQUENCE, fields)?;
    let pbes2_fields = der::take_only_element(der::SEQUENCE, parameters(PBES2, scheme)?)?;
    let (derivation, cipher) = der::take(der::SEQUENCE, pbes2_fields)?;

    let pbkdf2_fields = der::take_only_element(der::SEQUENCE, parameters(PBKDF2, derivation)?)?;
    let (salt, rest) = der::take(der::OCTET_STRING, pbkdf2_fields)?;
    let (iterations, rest) = der::take(der::INTEGER, rest)?;
    // Skip the optional key length, which the cipher already determines.
    let hmac = der::take(der::INTEGER, rest).map_or(rest, |(_key_length, rest)| rest);

    let (algorithm, iv) = parse_cipher(cipher)?;
    Some(EncryptedKeyInfo {
        hmac: parse_hmac(hmac)?,
        salt,
        iterations: parse_integer(iterations).filter(|number| number.get() <= ITERATIONS_MAX)?,
        algorithm,
        iv,
        content: der::take_only_element(der::OCTET_STRING, content)?,
    })
}

/// Parses the optional `AlgorithmIdentifier` of the HMAC that PBKDF2 uses. If `der` is empty, the
/// default of RFC 8018 applies.
fn parse_hmac(der: &[u8]) -> Option<pbkdf2::Algorithm> {
    if der.is_empty() {
        return Some(pbkdf2::PBKDF2_HMAC_SHA1);
    }

    let identifier = der::take_only_element(der::SEQUENCE, der)?;
    let (oid, _parameters) = der::take(der::OBJECT_IDENTIFIER, identifier)?;
    match oid {
        HMAC_SHA1 => Some(pbkdf2::PBKDF2_HMAC_SHA1),
        HMAC_SHA256 => Some(pbkdf2::PBKDF2_HMAC_SHA256),
        HMAC_SHA384 => Some(pbkdf2::PBKDF2_HMAC_SHA384),
        HMAC_SHA512 => Some(pbkdf2::PBKDF2_HMAC_SHA512),
        _ => None,
    }
}

/// Parses the `AlgorithmIdentifier` of the cipher. Returns the cipher and its IV.
fn parse_cipher(der: &[u8]) -> Option<(Algorithm, &[u8])> {
    let identifier = der::take_only_element(der::SEQUENCE, der)?;
    let (oid, iv) = der::take(der::OBJECT_IDENTIFIER, identifier)?;
    let algorithm = match oid {
        DES_EDE3_CBC => Algorithm::DesEde3,
        AES128_CBC => Algorithm::Aes128,
        AES192_CBC => Algorithm::Aes192,
        AES256_CBC => Algorithm::Aes256,
        _ => return None,
    };

    let iv = der::take_only_element(der::OCTET_STRING, iv)?;
    (iv.len() == algorithm.block_bytes()).then_some((algorithm, iv))
}

/// Returns the parameters of an `AlgorithmIdentifier`, or `None` if its OID is not `algorithm`.
fn parameters<'a>(algorithm: &[u8], identifier: &'a [u8]) -> Option<&'a [u8]> {
    let (oid, parameters) = der::take(der::OBJECT_IDENTIFIER, identifier)?;
    (oid == algorithm).then_some(parameters)
}

/// Converts the content of a DER INTEGER. Returns `None` for 0, or for more than four bytes.
fn parse_integer(integer: &[u8]) -> Option<NonZeroU32> {
    let mut bytes = [0; 4];
    let unused = bytes.len().checked_sub(integer.len())?;
    bytes[unused..].copy_from_slice(integer);
    NonZeroU32::new(u32::from_be_bytes(bytes))
}
