//! The recipient type `keswick` of the [age format](https://age-encryption.org/v1).
//!
//! age encrypts a file with a random *file key*. A *recipient* encrypts that key into a *stanza*,
//! an entry in the file's header, and an *age identity* decrypts it from there. Our stanza is:
//!
//! ```text
//! -> keswick KEY-NAME ENCRYPTED-DATA-KEY
//! ENCRYPTED-FILE-KEY
//! ```
//!
//! The server generates a data key with the context [`CONTEXT`]. The second argument is its
//! ciphertext in base64. The body is age's file key, encrypted with the data key by
//! ChaCha20-Poly1305. The nonce is zero, because each file has its own data key.

use std::cell::RefCell;
use std::collections::HashSet;

use age::secrecy::ExposeSecret as _;
use age::{DecryptError, EncryptError};
use age_core::format::{FILE_KEY_BYTES, FileKey, Stanza};
use age_core::primitives::{aead_decrypt, aead_encrypt};
use keswick_base::name::is_valid_key_name;
use keswick_base::secret::Key256;
use keswick_base::text::base64;

use super::header;

/// First word of the recipient's entry (stanza) in the header of a file.
const TAG: &str = "keswick";

/// Encryption context of all data keys for files. The server decrypts a ciphertext only with the
/// context that it was created with, so a crafted file can't make it decrypt other ciphertexts.
pub(super) const CONTEXT: &[u8] = b"keswick/age/v1";

/// A data key as it is stored in the header of a file.
pub(super) struct EncryptedDataKey {
    /// Name of the server's key that decrypts `ciphertext`.
    pub(super) key_name: String,
    pub(super) ciphertext: Vec<u8>,
}

impl EncryptedDataKey {
    /// Finds the data key in the `start` of a file. The header is not authenticated yet.
    ///
    /// # Errors
    ///
    /// [`DecryptError::NoMatchingKeys`] if the file is for other recipients, and other errors for
    /// an invalid header.
    pub(super) fn read(start: &[u8]) -> Result<Self, DecryptError> {
        let finder = StanzaFinder::default();
        // age shows the stanzas of a header only to an identity, so start a decryption with the
        // finder as the identity. The decryption always fails, but the finder keeps what it saw.
        let attempt = header::read(start)?.decrypt(std::iter::once(&finder as _));
        match finder.0.into_inner() {
            Some(data_key) => Ok(data_key),
            None => Err(attempt.err().unwrap_or(DecryptError::InvalidHeader)),
        }
    }

    fn parse(stanza: &Stanza) -> Option<Self> {
        let [key_name, ciphertext] = stanza.args.as_slice() else {
            return None;
        };
        Some(Self {
            key_name: is_valid_key_name(key_name).then(|| key_name.clone())?,
            ciphertext: base64::decode(ciphertext.as_bytes()).ok()?,
        })
    }
}

/// An identity that opens nothing, and keeps the data key of the first stanza with our tag.
#[derive(Default)]
struct StanzaFinder(RefCell<Option<EncryptedDataKey>>);

impl age::Identity for StanzaFinder {
    fn unwrap_stanza(&self, stanza: &Stanza) -> Option<Result<FileKey, DecryptError>> {
        (stanza.tag == TAG).then(|| {
            self.0.replace(EncryptedDataKey::parse(stanza));
            // Any error makes age stop at this stanza.
            Err(DecryptError::InvalidHeader)
        })
    }
}

/// A data key in both forms. It is the recipient and the identity of one file.
pub(super) struct FileDataKey {
    pub(super) plaintext: Key256,
    pub(super) encrypted: EncryptedDataKey,
}

impl age::Recipient for FileDataKey {
    fn wrap_file_key(
        &self,
        file_key: &FileKey,
    ) -> Result<(Vec<Stanza>, HashSet<String>), EncryptError> {
        let stanza = Stanza {
            tag: TAG.to_owned(),
            args: vec![
                self.encrypted.key_name.clone(),
                base64::encode(&self.encrypted.ciphertext),
            ],
            body: aead_encrypt(&self.plaintext, file_key.expose_secret()),
        };
        // The set holds age's *labels*, which restrict the other recipients of a file. Ours has
        // none.
        Ok((vec![stanza], HashSet::new()))
    }
}

impl age::Identity for FileDataKey {
    fn unwrap_stanza(&self, stanza: &Stanza) -> Option<Result<FileKey, DecryptError>> {
        (stanza.tag == TAG).then(|| {
            let key = aead_decrypt(&self.plaintext, FILE_KEY_BYTES, &stanza.body)
                .map_err(|_| DecryptError::DecryptionFailed)?;
            Ok(FileKey::init_with_mut(|bytes| {
                bytes.copy_from_slice(key.expose_secret());
            }))
        })
    }
}

#[cfg(test)]
mod tests {
    use keswick_test_services::wait::WAIT_TIMEOUT;

    use super::*;

    /// In quadratic time, this header would take far longer than the timeout.
    #[test]
    fn a_header_with_many_lines_is_read_in_linear_time() {
        // 100,000 stanzas of other recipients precede ours. A dummy MAC and nonce end the file.
        let file = format!(
            "age-encryption.org/v1\n{}-> keswick my-key YWJj\n\n--- {}\n{}",
            "-> a\n\n".repeat(100_000),
            "A".repeat(43),
            "x".repeat(32)
        );

        let (sender, result) = std::sync::mpsc::channel();
        std::thread::spawn(move || drop(sender.send(EncryptedDataKey::read(file.as_bytes()))));

        let key = result.recv_timeout(WAIT_TIMEOUT).expect("a result in time");
        assert_eq!(key.expect("a valid header").key_name, "my-key");
    }
}
