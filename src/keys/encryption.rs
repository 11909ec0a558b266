//! Operations that use a key: encrypt, decrypt, rewrap, generate and HMAC.
//!
//! Each operation implements [`UseRequest`]. [`crate::key_use`] finds the key for it.
//!
//! To add such an operation, define its request in `operation.rs`, which also describes the path,
//! the route and the client method. Implement `UseRequest` here, forward the request to a central
//! server in `keystore/kes/call.rs`, and write its handler in `api/handlers/key.rs`. Its command
//! belongs in `cli/key/args.rs` and `cli/key/encryption.rs`.

use keswick_crypto::cipher::{RANDOM_BYTES, is_too_short};
use keswick_crypto::random;
use keswick_crypto::signing_secret::requested_secret;
use keswick_crypto::version_mark::version_of;
use keswick_crypto::versioned_key::VersionedKey;
use keswick_keystore::StoreError;
use keswick_keystore::kes::KesStore;
use zeroize::Zeroizing;

use crate::error::KeyError;
use crate::key_use::UseRequest;
use crate::operation::{
    DataKey, Decrypt, Decrypted, Encrypt, Encrypted, Generate, Hmac, Mac, Rewrap,
};

/// Length of a data key.
const DATA_KEY_BYTES: usize = 32;

impl UseRequest for Encrypt {
    type Output = Encrypted;

    fn bytes(&self) -> usize {
        self.plaintext.expose().len() + self.context.len()
    }

    fn run(&self, key: &VersionedKey) -> Result<Encrypted, KeyError> {
        seal(key, self.plaintext.expose(), &self.context)
    }

    async fn run_on_central(
        &self,
        central: &KesStore,
        name: &str,
    ) -> Result<Encrypted, StoreError> {
        let ciphertext = central
            .encrypt(name, self.plaintext.expose(), &self.context)
            .await?;
        Ok(Encrypted { ciphertext })
    }
}

impl UseRequest for Decrypt {
    type Output = Decrypted;

    fn bytes(&self) -> usize {
        self.ciphertext.len() + self.context.len()
    }

    fn version(&self) -> u32 {
        version_of(&self.ciphertext)
    }

    fn is_malformed(&self) -> bool {
        is_too_short(&self.ciphertext)
    }

    fn run(&self, key: &VersionedKey) -> Result<Decrypted, KeyError> {
        open(key, &self.ciphertext, &self.context)
    }

    async fn run_on_central(
        &self,
        central: &KesStore,
        name: &str,
    ) -> Result<Decrypted, StoreError> {
        let plaintext = central
            .decrypt(name, &self.ciphertext, &self.context)
            .await?;
        Ok(Decrypted { plaintext })
    }
}

impl UseRequest for Rewrap {
    type Output = Encrypted;

    fn bytes(&self) -> usize {
        self.ciphertext.len() + self.context.len()
    }

    fn version(&self) -> u32 {
        version_of(&self.ciphertext)
    }

    fn is_malformed(&self) -> bool {
        is_too_short(&self.ciphertext)
    }

    fn run(&self, key: &VersionedKey) -> Result<Encrypted, KeyError> {
        let opened = open(key, &self.ciphertext, &self.context)?;
        seal(key, opened.plaintext.expose(), &self.context)
    }

    async fn run_on_central(
        &self,
        central: &KesStore,
        name: &str,
    ) -> Result<Encrypted, StoreError> {
        let ciphertext = central
            .rewrap(name, &self.ciphertext, &self.context)
            .await?;
        Ok(Encrypted { ciphertext })
    }
}

impl UseRequest for Generate {
    type Output = DataKey;

    fn bytes(&self) -> usize {
        self.context.len()
    }

    fn run(&self, key: &VersionedKey) -> Result<DataKey, KeyError> {
        generate(key, &self.context)
    }

    async fn run_on_central(&self, central: &KesStore, name: &str) -> Result<DataKey, StoreError> {
        let key = central.generate(name, &self.context).await?;
        let plaintext = key.plaintext.expose().try_into().ok().map(Zeroizing::new);
        Ok(DataKey {
            plaintext: plaintext.ok_or_else(wrong_length_error)?,
            ciphertext: key.ciphertext,
        })
    }
}

impl UseRequest for Hmac {
    type Output = Mac;

    fn bytes(&self) -> usize {
        self.message.len()
    }

    fn run(&self, key: &VersionedKey) -> Result<Mac, KeyError> {
        // The secret of an AWS KMS client is the HMAC of a certain message. Reject such a message
        // for a key that was imported from Vault, because the holder of its backup knows the HMAC
        // key and could compute every secret.
        if key.has_imported_versions() && requested_secret(&self.message).is_some() {
            return Err(KeyError::ClientsKey);
        }

        // The HMAC key stays the same after a rotation, because object stores derive credentials
        // from it.
        let sum = key.hmac().ok_or(KeyError::NoHmacKey)?.sum(&self.message);
        Ok(Mac { sum })
    }

    async fn run_on_central(&self, central: &KesStore, name: &str) -> Result<Mac, StoreError> {
        let sum = central.hmac(name, &self.message).await?;
        Ok(Mac { sum })
    }
}

/// Generates a data key, and encrypts it with the active version of `key`.
pub(crate) fn generate(key: &VersionedKey, context: &[u8]) -> Result<DataKey, KeyError> {
    // Get the data key and the randomness for encrypting it with one system call.
    let mut random = Zeroizing::new([0; DATA_KEY_BYTES + RANDOM_BYTES]);
    random::fill(&mut *random).map_err(|_| KeyError::GenerateFailed)?;
    let (plaintext, seal_random) = random
        .split_first_chunk::<DATA_KEY_BYTES>()
        .ok_or(KeyError::GenerateFailed)?;
    let seal_random = seal_random
        .first_chunk::<RANDOM_BYTES>()
        .ok_or(KeyError::GenerateFailed)?;

    let ciphertext = key
        .seal(seal_random, plaintext, context)
        .map_err(|_| KeyError::GenerateFailed)?;

    let plaintext = Zeroizing::new(*plaintext);
    Ok(DataKey {
        plaintext,
        ciphertext,
    })
}

/// Encrypts `plaintext` with the active version of `key`.
pub(crate) fn seal(
    key: &VersionedKey,
    plaintext: &[u8],
    context: &[u8],
) -> Result<Encrypted, KeyError> {
    let random = random::array::<RANDOM_BYTES>().map_err(|_| KeyError::EncryptFailed)?;
    let ciphertext = key
        .seal(&random, plaintext, context)
        .map_err(|_| KeyError::EncryptFailed)?;
    Ok(Encrypted { ciphertext })
}

/// Decrypts `ciphertext` with the version of `key` that it names.
pub(crate) fn open(
    key: &VersionedKey,
    ciphertext: &[u8],
    context: &[u8],
) -> Result<Decrypted, KeyError> {
    let plaintext = key.open(ciphertext, context).map_err(|_| {
        match key.disabled_version_of(ciphertext, context) {
            Some(version) => KeyError::VersionDisabled(version),
            None => decryption_error(key, version_of(ciphertext)),
        }
    })?;
    Ok(Decrypted { plaintext })
}

/// Returns the error for a ciphertext that names `version`, and that `key` has failed to decrypt.
pub(crate) fn decryption_error(key: &VersionedKey, version: u32) -> KeyError {
    if key.has_version(version) {
        KeyError::NotAuthentic
    } else {
        KeyError::VersionMissing(version)
    }
}

fn wrong_length_error() -> StoreError {
    StoreError::Failed {
        store: "keystore.kes",
        source: "unexpected length of data in the central server's response".into(),
    }
}
