//! Reads and writes PEM files that contain certificates and private keys.

mod block;
mod encryption;
mod pkcs8;

use std::fs;
use std::path::{Path, PathBuf};

use keswick_base::secret::SecretString;
use keswick_base::text::decoding;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use crate::api_key::ApiKey;
use crate::der;
use crate::random::RandomError;
use crate::tls::certificate;
pub use block::{PemBlock, blocks};

const CERTIFICATE: &str = "CERTIFICATE";
const PRIVATE_KEY: &str = "PRIVATE KEY";
const ENCRYPTED_PRIVATE_KEY: &str = "ENCRYPTED PRIVATE KEY";
const DEK_INFO: &str = "DEK-Info";

/// Error from reading or writing a PEM file.
#[derive(thiserror::Error, Clone, PartialEq, Eq, Debug)]
pub enum PemError {
    /// The file has no PEM block, or ends in an unterminated block.
    #[error("https: no valid PEM data")]
    NoPem,
    /// The file contains no certificate. Holds the labels of the blocks that it does contain.
    #[error("https: no PEM-encoded certificate found, only '{}'", .0.join("', '"))]
    NoCertificate(Vec<String>),
    /// The file has no private key block.
    #[error("https: no PEM-encoded private key found")]
    NoPrivateKey,
    /// The private key block doesn't contain a key in a known format.
    #[error("https: private key is neither PKCS#8, PKCS#1 nor SEC 1")]
    UnknownPrivateKey,
    /// The type or size of the private key is not supported for TLS.
    #[error(
        "unsupported private key; use RSA with at least 2048 bits, P-256, P-384, P-521 or Ed25519"
    )]
    UnsupportedPrivateKey,
    /// The PKCS#8 key uses an encryption scheme other than OpenSSL's default.
    #[error(
        "https: unsupported encryption of a PKCS#8 private key; convert it with 'openssl pkey \
         -in <file> -aes256 -out <new file>'"
    )]
    EncryptedPkcs8,
    /// The private key is encrypted, but no password was given.
    #[error("https: private key is encrypted: password required")]
    PasswordRequired,
    /// The private key cannot be decrypted with this password.
    #[error("x509: decryption password incorrect")]
    IncorrectPassword,
    /// The `DEK-Info` header, which describes the encryption, is malformed.
    #[error("x509: malformed DEK-Info header")]
    MalformedDekInfo,
    /// The private key is encrypted with an unknown algorithm.
    #[error("x509: unknown encryption mode '{0}'")]
    UnknownEncryption(String),
    /// Part of the encrypted private key is missing.
    #[error("x509: encrypted private key is not a multiple of the block size")]
    PartialBlock,
    /// Generating the initialization vector failed.
    #[error(transparent)]
    Random(#[from] RandomError),
}

/// Returns the certificates of a file in order. Other blocks are ignored, because many files also
/// contain the private key. The file may also be a single DER certificate, as Windows exports it.
///
/// # Errors
///
/// [`PemError`] if there is no certificate, or the file ends within a block.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let is_der_certificate = certificate::identity_of(pem).is_ok();
    if is_der_certificate {
        return Ok(vec![CertificateDer::from(pem.to_vec())]);
    }

    let (blocks, is_cut_off) = block::read(pem);
    if is_cut_off {
        return Err(PemError::NoPem);
    }

    let mut certificates = Vec::new();
    let mut other_labels = Vec::new();
    for mut block in blocks {
        if block.label == CERTIFICATE {
            certificates.push(CertificateDer::from(std::mem::take(&mut *block.der)));
        } else {
            other_labels.push(block.label);
        }
    }

    if !certificates.is_empty() {
        Ok(certificates)
    } else if other_labels.is_empty() {
        Err(PemError::NoPem)
    } else {
        Err(PemError::NoCertificate(other_labels))
    }
}

/// Returns the path and the content of the file `path`, or of each file if `path` is a directory.
/// Blocks.
///
/// Meant for checks that only warn. Pipes and unreadable files are skipped, because the code that
/// loads a file for use reports such errors.
pub fn files_at(path: &Path) -> impl Iterator<Item = (PathBuf, Zeroizing<Vec<u8>>)> + use<> {
    let files = match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| entry.path()).collect(),
        Err(_) => vec![path.to_owned()],
    };

    files
        .into_iter()
        .filter(|file| file.is_file())
        .filter_map(|file| {
            fs::read(&file)
                .ok()
                .map(|content| (file, Zeroizing::new(content)))
        })
}

/// Returns a warning about the parts of a file that are skipped without an error, or `None` if all
/// its blocks can be used.
pub fn skipped_parts(pem: &[u8]) -> Option<String> {
    let blocks = blocks(pem);
    let text = decoding::utf8(pem);
    let count = |marker: &[u8]| {
        text.windows(marker.len())
            .filter(|window| *window == marker)
            .count()
    };
    // Count the markers, because `blocks` omits damaged blocks.
    let block_count = count(b"-BEGIN ").max(count(b"-END "));

    let is_usable = |block: &&PemBlock| {
        if block.label == CERTIFICATE {
            return certificate::spki_of(&block.der).is_ok();
        }
        // Other forms of certificates, such as `TRUSTED CERTIFICATE`, are not supported.
        !block.label.ends_with(CERTIFICATE)
    };
    let skipped = block_count.saturating_sub(blocks.iter().filter(is_usable).count());
    if skipped > 0 {
        return Some(format!(
            "{skipped} of {block_count} PEM blocks are ignored, because they are damaged or have \
             an unsupported form"
        ));
    }

    let private_keys = blocks.iter().filter(|block| block.is_private_key()).count();
    (private_keys > 1).then(|| "only the first private key is used".to_owned())
}

/// Returns the first private key of a file, decrypted with `password` if necessary. Other blocks
/// are ignored. The caller must wipe the key after use.
///
/// The format (PKCS#8, PKCS#1, SEC 1) is detected from the content, not from the label. A
/// `password` that ends in a line break is tried with and without it, because files and variables
/// often add one.
///
/// # Errors
///
/// [`PemError`] if there is no private key or it can't be decrypted.
pub fn private_key(pem: &[u8], password: Option<&str>) -> Result<PrivateKeyDer<'static>, PemError> {
    let block = private_key_block(pem)?;
    if !is_encrypted_block(&block) {
        return typed_private_key(&block.der).ok_or(PemError::UnknownPrivateKey);
    }

    let password = password
        .filter(|password| !password.is_empty())
        .ok_or(PemError::PasswordRequired)?;
    match decrypted_key(&block, password) {
        Err(PemError::IncorrectPassword) if password.ends_with(['\r', '\n']) => {
            decrypted_key(&block, password.trim_end_matches(['\r', '\n']))
        }
        key => key,
    }
}

fn decrypted_key(block: &PemBlock, password: &str) -> Result<PrivateKeyDer<'static>, PemError> {
    let decrypted = match block.header(DEK_INFO) {
        Some(dek_info) => encryption::decrypt(dek_info, &block.der, password.as_bytes())?,
        None => pkcs8::decrypt(&block.der, password.as_bytes())?,
    };

    typed_private_key(&decrypted).ok_or_else(|| {
        // One in 256 wrong passwords yields valid padding, but almost never valid DER.
        match der::take_only_element(der::SEQUENCE, &decrypted) {
            Some(_) => PemError::UnknownPrivateKey,
            None => PemError::IncorrectPassword,
        }
    })
}

/// Returns whether the private key that [`private_key`] would read needs a password.
pub fn is_encrypted(pem: &[u8]) -> bool {
    private_key_block(pem).is_ok_and(|block| is_encrypted_block(&block))
}

fn is_encrypted_block(block: &PemBlock) -> bool {
    block.header(DEK_INFO).is_some() || block.label == ENCRYPTED_PRIVATE_KEY
}

/// Returns the first private key block of a file.
fn private_key_block(pem: &[u8]) -> Result<PemBlock, PemError> {
    blocks(pem)
        .into_iter()
        .find(PemBlock::is_private_key)
        .ok_or(PemError::NoPrivateKey)
}

/// Detects the format of a private key from the element after its version number.
fn typed_private_key(der: &[u8]) -> Option<PrivateKeyDer<'static>> {
    let content = der::take_only_element(der::SEQUENCE, der)?;
    let (_version, rest) = der::take(der::INTEGER, content)?;
    match *rest.first()? {
        der::SEQUENCE => Some(PrivateKeyDer::Pkcs8(der.to_vec().into())),
        der::INTEGER => Some(PrivateKeyDer::Pkcs1(der.to_vec().into())),
        der::OCTET_STRING => Some(PrivateKeyDer::Sec1(der.to_vec().into())),
        _ => None,
    }
}

/// Parses an Ed25519 key in PKCS#8 version 1 or 2. Returns `None` if `der` is anything else.
pub fn api_key_from_pkcs8(der: &[u8]) -> Option<ApiKey> {
    ApiKey::from_pkcs8_der(der)
}

/// Encodes a certificate as PEM.
pub fn encode_certificate(der: &[u8]) -> String {
    block::encode(CERTIFICATE, "", der)
}

/// Encodes a SubjectPublicKeyInfo as PEM.
pub fn encode_public_key(der: &[u8]) -> String {
    block::encode("PUBLIC KEY", "", der)
}

/// Encodes a PKCS#8 private key as PEM.
pub fn encode_private_key(pkcs8: &[u8]) -> SecretString {
    SecretString::new(block::encode(PRIVATE_KEY, "", pkcs8))
}

/// Encodes a PKCS#8 private key as PEM, encrypted with AES-256-CBC as in RFC 1423.
///
/// The scheme is weak against password guessing because it hashes the password only once. It is
/// used because MinIO KES reads and writes it.
///
/// # Errors
///
/// [`PemError::Random`] if the system's random number generator fails.
pub fn encrypt_private_key(pkcs8: &[u8], password: &str) -> Result<SecretString, PemError> {
    let (dek_info, encrypted) = encryption::encrypt(pkcs8, password.as_bytes())?;
    let headers = format!("Proc-Type: 4,ENCRYPTED\n{DEK_INFO}: {dek_info}\n\n");
    Ok(SecretString::new(block::encode(
        PRIVATE_KEY,
        &headers,
        &encrypted,
    )))
}

/// Decrypted content of a PEM block. It is secret and must not be copied.
type Decrypted = Zeroizing<Vec<u8>>;

#[cfg(test)]
mod tests;
