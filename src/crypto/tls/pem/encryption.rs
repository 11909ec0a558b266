//! Legacy encryption of private keys in PEM blocks (RFC 1423): CBC with a key derived from the
//! password by MD5. The scheme is obsolete, but operators still have such files.
//!
//! The ciphertext is not authenticated. A wrong password usually shows up as invalid padding.

use aes::{Aes128, Aes192, Aes256};
use cbc::cipher::{
    BlockCipherDecrypt, BlockCipherEncrypt, BlockModeDecrypt, BlockModeEncrypt, KeyInit, KeyIvInit,
};
use des::{Des, TdesEde3};
use md5::{Digest, Md5};
use zeroize::{Zeroize, Zeroizing};

use super::{Decrypted, PemError};
use crate::random;

const SALT_BYTES: usize = 8;
const AES_BLOCK_BYTES: usize = 16;
const DES_BLOCK_BYTES: usize = 8;

/// Cipher of an encrypted private key.
#[derive(Clone, Copy)]
pub(super) enum Algorithm {
    Des,
    DesEde3,
    Aes128,
    Aes192,
    Aes256,
}

impl Algorithm {
    fn parse(name: &str) -> Option<Self> {
        match name {
            "DES-CBC" => Some(Self::Des),
            "DES-EDE3-CBC" => Some(Self::DesEde3),
            "AES-128-CBC" => Some(Self::Aes128),
            "AES-192-CBC" => Some(Self::Aes192),
            "AES-256-CBC" => Some(Self::Aes256),
            _ => None,
        }
    }

    pub(super) fn key_bytes(self) -> usize {
        match self {
            Self::Des => 8,
            Self::Aes128 => 16,
            Self::DesEde3 | Self::Aes192 => 24,
            Self::Aes256 => 32,
        }
    }

    pub(super) fn block_bytes(self) -> usize {
        match self {
            Self::Des | Self::DesEde3 => DES_BLOCK_BYTES,
            Self::Aes128 | Self::Aes192 | Self::Aes256 => AES_BLOCK_BYTES,
        }
    }
}

/// Decrypts a PEM block's content as described by its `DEK-Info` header.
pub(super) fn decrypt(
    dek_info: &str,
    encrypted: &[u8],
    password: &[u8],
) -> Result<Decrypted, PemError> {
    let (name, iv) = dek_info.split_once(',').ok_or(PemError::MalformedDekInfo)?;
    let algorithm =
        Algorithm::parse(name).ok_or_else(|| PemError::UnknownEncryption(name.to_owned()))?;
    let iv = hex::decode(iv)
        .ok()
        .filter(|iv| iv.len() == algorithm.block_bytes())
        .ok_or(PemError::MalformedDekInfo)?;

    let key = derive_key(password, &iv[..SALT_BYTES], algorithm.key_bytes());
    decrypt_with(algorithm, &key, &iv, encrypted)
}

/// Decrypts in CBC mode and removes the padding.
pub(super) fn decrypt_with(
    algorithm: Algorithm,
    key: &[u8],
    iv: &[u8],
    encrypted: &[u8],
) -> Result<Decrypted, PemError> {
    if encrypted.is_empty() || !encrypted.len().is_multiple_of(algorithm.block_bytes()) {
        return Err(PemError::PartialBlock);
    }

    let mut data = Zeroizing::new(encrypted.to_vec());
    match algorithm {
        Algorithm::Des => decrypt_blocks::<Des>(key, iv, &mut data),
        Algorithm::DesEde3 => decrypt_blocks::<TdesEde3>(key, iv, &mut data),
        Algorithm::Aes128 => decrypt_blocks::<Aes128>(key, iv, &mut data),
        Algorithm::Aes192 => decrypt_blocks::<Aes192>(key, iv, &mut data),
        Algorithm::Aes256 => decrypt_blocks::<Aes256>(key, iv, &mut data),
    }?;

    let length = unpadded_length(&data, algorithm.block_bytes());
    data.truncate(length.ok_or(PemError::IncorrectPassword)?);
    Ok(data)
}

/// Encrypts with AES-256-CBC and a random IV. Returns the `DEK-Info` header value and the
/// ciphertext.
pub(super) fn encrypt(content: &[u8], password: &[u8]) -> Result<(String, Vec<u8>), PemError> {
    let iv = random::array::<AES_BLOCK_BYTES>()?;
    let key = derive_key(password, &iv[..SALT_BYTES], Algorithm::Aes256.key_bytes());

    let padding = AES_BLOCK_BYTES - content.len() % AES_BLOCK_BYTES;
    let mut data = Zeroizing::new(Vec::with_capacity(content.len() + padding));
    data.extend_from_slice(content);
    data.resize(content.len() + padding, u8::try_from(padding).unwrap_or(0));

    encrypt_blocks::<Aes256>(&key, &iv, &mut data)?;
    let iv = hex::encode(&iv[..]);
    let encrypted = std::mem::take(&mut *data);
    Ok((format!("AES-256-CBC,{iv}"), encrypted))
}

/// OpenSSL's `EVP_BytesToKey` with MD5 and one iteration. Repeatedly hashes the previous hash, the
/// password and the salt until there are `length` bytes.
fn derive_key(password: &[u8], salt: &[u8], length: usize) -> Zeroizing<Vec<u8>> {
    let mut key = Zeroizing::new(Vec::with_capacity(length + 16));
    let mut hash = Zeroizing::new(Vec::with_capacity(16));
    while key.len() < length {
        let mut output = Md5::new()
            .chain_update(&*hash)
            .chain_update(password)
            .chain_update(salt)
            .finalize();
        hash.clear();
        hash.extend_from_slice(&output);
        output.as_mut_slice().zeroize();
        key.extend_from_slice(&hash);
    }

    key.truncate(length);
    key
}

fn decrypt_blocks<C: BlockCipherDecrypt + KeyInit>(
    key: &[u8],
    iv: &[u8],
    data: &mut [u8],
) -> Result<(), PemError> {
    let mut mode =
        cbc::Decryptor::<C>::new_from_slices(key, iv).map_err(|_| PemError::MalformedDekInfo)?;
    for block in data.chunks_exact_mut(iv.len()) {
        let block = block.try_into().map_err(|_| PemError::PartialBlock)?;
        mode.decrypt_block(block);
    }
    Ok(())
}

fn encrypt_blocks<C: BlockCipherEncrypt + KeyInit>(
    key: &[u8],
    iv: &[u8],
    data: &mut [u8],
) -> Result<(), PemError> {
    let mut mode =
        cbc::Encryptor::<C>::new_from_slices(key, iv).map_err(|_| PemError::MalformedDekInfo)?;
    for block in data.chunks_exact_mut(iv.len()) {
        let block = block.try_into().map_err(|_| PemError::PartialBlock)?;
        mode.encrypt_block(block);
    }
    Ok(())
}

/// Returns the length of `data` without its PKCS#7 padding, or `None` if the padding is invalid.
fn unpadded_length(data: &[u8], block_bytes: usize) -> Option<usize> {
    let last = *data.last()?;
    let padding = usize::from(last);
    if padding == 0 || padding > block_bytes {
        return None;
    }

    let (content, padding) = data.split_at_checked(data.len().checked_sub(padding)?)?;
    padding
        .iter()
        .all(|byte| *byte == last)
        .then_some(content.len())
}
