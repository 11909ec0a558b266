//! Keystore that stores each key in a file, encrypted with a master key. Compatible with the
//! `encryptedfs` keystore of MinIO KES.
//!
//! A file contains the raw ciphertext of the stored value. The associated data is
//! `name=<key name>`, so a renamed or copied file fails to decrypt.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use keswick_base::name::KeyName;
use keswick_base::secret::{Key256, SecretBytes};
use keswick_crypto::cipher::{Cipher, RANDOM_BYTES, SecretKey};
use keswick_crypto::key_version::KeyVersion;
use keswick_crypto::random;

use crate::Extension;
use crate::command::{ChangeOutcome, KeyCommand};
pub use crate::directory::OpenError;
use keswick_http_client::CircuitView;

use crate::directory::{Directory, FileError};
use crate::fs::AsyncDirectory;
use crate::{KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreError, StoreFuture};

/// Keystore of encrypted files.
pub struct EncryptedFsStore {
    files: AsyncDirectory,
    master_key: SecretKey,
    /// Path of the master key file, for error messages.
    master_key_path: PathBuf,
}

impl EncryptedFsStore {
    /// Opens the keystore in the directory `path`, creating it and its parents if necessary. The
    /// master key file must contain exactly 32 raw bytes. This function blocks.
    ///
    /// # Errors
    ///
    /// [`OpenError`] if the directory can't be opened, or if the cipher or master key is invalid or
    /// doesn't match the existing keys. A mismatch is an error because new keys would be encrypted
    /// with the wrong master key, and be unreadable after a restart with the right one.
    pub fn open(path: &Path, master_key_path: &Path, cipher: &str) -> Result<Self, OpenError> {
        let directory = Directory::open(path, "efs")?;
        let Some(parsed_cipher) = Cipher::parse(cipher) else {
            let cipher = cipher.to_owned();
            return Err(OpenError::UnknownCipher { cipher });
        };
        let key = read_master_key(master_key_path, cipher)?;

        // The path only appears in error messages, so an empty one will do if this fails.
        let master_key_path = std::path::absolute(master_key_path);
        let store = Self {
            master_key: SecretKey::new(parsed_cipher, key),
            master_key_path: master_key_path.unwrap_or_default(),
            files: AsyncDirectory::new(directory),
        };

        store.ensure_keys_decrypt()?;
        Ok(store)
    }

    /// Validates the cipher and master key without opening the key directory. This function blocks.
    ///
    /// # Errors
    ///
    /// [`OpenError`] if the cipher or the master key is invalid.
    pub fn check_master_key(path: &Path, cipher: &str) -> Result<(), OpenError> {
        if Cipher::parse(cipher).is_none() {
            let cipher = cipher.to_owned();
            return Err(OpenError::UnknownCipher { cipher });
        }
        read_master_key(path, cipher).map(drop)
    }

    /// Fails if the directory contains keys and none of them can be decrypted.
    fn ensure_keys_decrypt(&self) -> Result<(), OpenError> {
        let directory = self.files.directory();
        // A master key is wrong if there are key files, and it decrypts none of them.
        let is_wrong = |key: &SecretKey| {
            let decrypts = |name: &str, value: &[u8]| {
                let data = format!("name={name}");
                key.open(value, data.as_bytes()).is_ok()
            };
            directory.has_only_unrecognized_keys(decrypts)
        };
        if !is_wrong(&self.master_key) {
            return Ok(());
        }

        // Find the cause, so that the error names the wrong setting.
        let path = directory.path().to_owned();
        let cipher = self.master_key.cipher();
        let other_cipher = match cipher {
            Cipher::Aes256 => Cipher::ChaCha20,
            Cipher::ChaCha20 => Cipher::Aes256,
        };
        let key_with_other_cipher = SecretKey::new(other_cipher, self.master_key.bytes().clone());
        if !is_wrong(&key_with_other_cipher) {
            return Err(OpenError::OtherCipher {
                path,
                cipher: cipher.as_str(),
                written: other_cipher.as_str(),
            });
        }

        let is_plaintext_key = |_: &str, value: &[u8]| KeyVersion::decode(value).is_ok();
        let are_all_encrypted = directory.has_only_unrecognized_keys(is_plaintext_key);
        if !are_all_encrypted {
            return Err(OpenError::NotEncrypted { path });
        }

        Err(OpenError::OtherMasterKey {
            path,
            master_key_path: self.master_key_path.clone(),
            cipher: cipher.as_str(),
        })
    }

    fn not_authentic(&self, name: KeyName<'_>) -> StoreError {
        let source = FileError::NotAuthentic {
            name: name.as_str().to_owned(),
            path: self.files.path().to_owned(),
            master_key_path: self.master_key_path.clone(),
            cipher: self.master_key.cipher().as_str(),
        };
        StoreError::NotAuthentic {
            store: self.files.store(),
            source: source.into(),
        }
    }

    /// Encrypts `value` with the master key, and binds the ciphertext to `name`.
    fn seal(&self, name: KeyName<'_>, value: &SecretBytes) -> Result<SecretBytes, StoreError> {
        let random = random::array::<RANDOM_BYTES>().map_err(|source| self.failed(source))?;
        let sealed = self
            .master_key
            .seal(&random, value.expose(), &associated_data(name))
            .map_err(|source| self.failed(source))?;
        Ok(SecretBytes::new(sealed))
    }

    fn failed(&self, source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> StoreError {
        StoreError::Failed {
            store: self.files.store(),
            source: source.into(),
        }
    }
}

impl KeyStore for EncryptedFsStore {
    fn describe(&self) -> StoreDescription {
        StoreDescription::new(StoreDescription::ENCRYPTED_FILES, self.files.location())
    }

    fn properties(&self) -> KeystoreGuarantees {
        KeystoreGuarantees {
            ignores_case: self.files.ignores_case(),
            ..KeystoreGuarantees::STRICT
        }
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        Some(&self.files)
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        Box::pin(self.files.status())
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        let create =
            |name, value| async move { self.files.create(name, self.seal(name, &value)?).await };
        command.create_or_delete(self, create, |name| self.files.delete(name))
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(async move {
            let sealed = self.files.get(name).await?;
            self.master_key
                .open(sealed.expose(), &associated_data(name))
                .map_err(|_| self.not_authentic(name))
        })
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        Box::pin(self.files.list(prefix, start, limit))
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn extension(&self) -> Extension<'_> {
        Extension::None
    }

    fn circuit(&self) -> Option<CircuitView> {
        None
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        self.get(name)
    }
}

/// Returns the associated data that binds a file's ciphertext to the key name.
fn associated_data(name: KeyName<'_>) -> Vec<u8> {
    format!("name={name}").into_bytes()
}

/// Reads the master key. As in MinIO KES, the file must be exactly 32 bytes long. `cipher` is only
/// used in the error message.
fn read_master_key(path: &Path, cipher: &str) -> Result<Key256, OpenError> {
    let unreadable = |source| OpenError::MasterKeyUnreadable {
        path: path.to_owned(),
        source,
    };
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let path = path.to_owned();
            return Err(OpenError::MasterKeyNotFound { path });
        }
        Err(source) => return Err(unreadable(source)),
    };
    // The length is only needed for the error message.
    let length = file.metadata().map_or(0, |metadata| metadata.len());

    // 128 bytes are enough for a key in any encoding. The spare capacity prevents a reallocation,
    // which would leave a copy of the key in memory.
    let mut bytes = Vec::with_capacity(256);
    let read_result = file.take(128).read_to_end(&mut bytes);
    let bytes = SecretBytes::new(bytes);
    let bytes_read = read_result.map_err(unreadable)?;

    Key256::from_slice(bytes.expose()).ok_or_else(|| OpenError::MasterKeySize {
        cipher: cipher.to_owned(),
        path: path.to_owned(),
        // The read stops at 128 bytes, and the metadata of a pipe has no length, so either number
        // can be too low.
        bytes: length.max(bytes_read as u64),
        hint: conversion_hint(bytes.expose()),
    })
}

/// Returns a hint for fixing a master key file that is hex-encoded, base64-encoded or has a
/// trailing newline. Returns an empty string for any other content.
fn conversion_hint(file: &[u8]) -> &'static str {
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/');
    let text = file.trim_ascii_end();
    let line = file.trim_suffix(b"\n");
    let line = line.trim_suffix(b"\r");

    // A key of 32 bytes has 64 characters in hex, and 44 in base64.
    if line.len() == 32 {
        "; remove the line break at its end"
    } else if text.len() == 64 && text.iter().all(u8::is_ascii_hexdigit) {
        ": the content is hexadecimal; convert it with 'xxd -r -p'"
    } else if text.len() == 44 && text.ends_with(b"=") && text[..43].iter().all(is_base64) {
        ": the content is base64; convert it with 'base64 -d'"
    } else {
        ""
    }
}

#[cfg(test)]
mod tests;
