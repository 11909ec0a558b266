//! Tests of keys with several versions.
//!
//! A ciphertext ends with a nonce. Version 1 uses a random nonce. Later versions replace it with a
//! [version mark](crate::version_mark).

use keswick_base::clock::Timestamp;
use keswick_base::secret::Key256;
use proptest::prelude::*;

use super::*;
use crate::cipher::Cipher;
use crate::random;
use crate::test_vectors::{self, Vector};

/// Length of the authentication tag in a ciphertext.
const TAG_LENGTH: usize = 16;

fn version(cipher: Cipher) -> KeyVersion {
    KeyVersion::generate(cipher, Timestamp::ZERO, "amy").expect("random bytes")
}

/// Returns a key with one additional version per element of `later`. `true` makes that version the
/// one that encrypts.
fn key(later: &[bool]) -> VersionedKey {
    let mut key = VersionedKey::from(version(Cipher::Aes256));
    for (number, is_used) in (2..).zip(later) {
        let cipher = match number % 2 {
            0 => Cipher::ChaCha20,
            _ => Cipher::Aes256,
        };
        key.add(number, version(cipher), *is_used);
    }
    key
}

fn seal(key: &VersionedKey, plaintext: &[u8], context: &[u8]) -> Vec<u8> {
    let random = random::array().expect("random bytes");
    key.seal(&random, plaintext, context).expect("sealed")
}

/// The vectors were computed with Python's `cryptography` package.
#[test]
fn ciphertexts_match_the_vectors() {
    let vectors = test_vectors::load(include_str!("../testdata/versioned_ciphertexts.json"));
    assert!(!vectors.is_empty());

    for vector in vectors {
        let number = vector["version"].as_u64().expect("a number");
        let number = u32::try_from(number).expect("a small number");
        let cipher = Cipher::parse(vector.text("cipher")).expect("a cipher");
        let imported = KeyVersion::import(cipher, vector.key("key"), Timestamp::ZERO, "")
            .expect("random bytes");
        let key = match number {
            FIRST_VERSION => VersionedKey::from(imported),
            _ => {
                let mut key = VersionedKey::from(version(Cipher::Aes256));
                key.add(number, imported, /* encrypts */ true);
                key
            }
        };

        let random = vector.hex("random").try_into().expect("28 bytes");
        let (plaintext, context) = (vector.base64("plaintext"), vector.base64("context"));
        let ciphertext = key.seal(&random, &plaintext, &context).expect("sealed");
        assert_eq!(ciphertext, vector.base64("ciphertext"), "{number}");
        assert_eq!(version_of(&ciphertext), number);

        let opened = key.open(&ciphertext, &context).expect("opened");
        assert_eq!(opened.expose(), plaintext);
    }
}

#[test]
fn a_key_that_was_never_rotated_encrypts_without_a_version_mark() {
    let key = key(&[]);
    let random = random::array().expect("random bytes");
    let ciphertext = key.seal(&random, b"data", b"context");
    assert_eq!(
        ciphertext,
        key.first().key.seal(&random, b"data", b"context")
    );
    // The unchanged random bytes follow the encrypted data and its tag.
    assert_eq!(
        ciphertext.expect("sealed")[b"data".len() + TAG_LENGTH..],
        random
    );
    assert_eq!(key.active_version(), 1);
}

#[test]
fn an_inactive_version_decrypts_but_does_not_encrypt() {
    let without_version = key(&[true]);
    let third = version(Cipher::Aes256);
    assert_eq!(without_version.highest_version(), 2);

    // One node already encrypts with version 3.
    let mut with_active = without_version.clone();
    with_active.add(3, third.clone(), /* encrypts */ true);
    assert_eq!(with_active.active_version(), 3);
    let ciphertext = seal(&with_active, b"data", b"");

    // A node that hasn't received version 3 can't decrypt the ciphertext.
    assert!(!without_version.has_version(3));
    assert!(without_version.open(&ciphertext, b"").is_err());

    // A node on which version 3 is inactive can decrypt it.
    let mut with_inactive = without_version;
    with_inactive.add(3, third, /* encrypts */ false);
    assert!(with_inactive.has_version(3));
    assert_eq!(with_inactive.highest_version(), 3);
    assert!(with_inactive.open(&ciphertext, b"").is_ok());

    // That node still encrypts with version 2.
    assert_eq!(with_inactive.active_version(), 2);
    assert_eq!(version_of(&seal(&with_inactive, b"data", b"")), 2);
}

/// A random nonce looks like a version mark once in 2⁶⁴ ciphertexts.
#[test]
fn a_random_nonce_that_looks_like_a_version_mark_still_decrypts() {
    let key = key(&[true]);
    // Version 1 encrypts, but its nonce seems to name another version: one that exists, the next
    // one, or one far beyond.
    for number in [2, 3, 70_000] {
        let random = with_version_mark(&random::array().expect("random bytes"), number);
        let ciphertext = key.first().key.seal(&random, b"old", b"").expect("sealed");
        assert_eq!(version_of(&ciphertext), number);
        let opened = key.open(&ciphertext, b"").expect("opened");
        assert_eq!(opened.expose(), b"old");
    }
}

#[test]
fn the_key_of_a_version_opens_its_ciphertexts_without_the_others() {
    let key = key(&[true, true, true]);
    let ciphertext = seal(&key, b"data", b"context");
    let latest = key
        .later
        .last()
        .and_then(|version| version.key.as_ref())
        .expect("a version");
    let imported = SecretKey::new(latest.cipher(), Key256::new(**latest.bytes()));
    let opened = imported.open(&ciphertext, b"context").expect("opened");
    assert_eq!(opened.expose(), b"data");
}

proptest! {
    #[test]
    fn all_ciphertexts_decrypt_after_any_rotation(
        later in prop::collection::vec(any::<bool>(), 0..8),
        plaintext: Vec<u8>,
        context: Vec<u8>,
    ) {
        let final_key = key(&later);

        // Repeat the rotations of `final_key` one by one, and encrypt after each of them.
        let mut key = VersionedKey::from(final_key.first().clone());
        let mut ciphertexts = vec![seal(&key, &plaintext, &context)];
        for (version, is_used) in final_key.later.iter().zip(&later) {
            let mut added =
                KeyVersion::generate(Cipher::Aes256, Timestamp::ZERO, "").expect("a key");
            added.key = version.key.clone().expect("a key");
            key.add(version.number, added, *is_used);
            ciphertexts.push(seal(&key, &plaintext, &context));
        }
        prop_assert_eq!(key.active_version(), final_key.active_version());
        for ciphertext in &mut ciphertexts {
            prop_assert_eq!(ciphertext.len(), plaintext.len() + TAG_LENGTH + RANDOM_BYTES);
            let opened = final_key.open(ciphertext, &context).expect("opened");
            prop_assert_eq!(opened.expose(), plaintext.as_slice());

            // Decryption fails with a different context.
            prop_assert!(final_key.open(ciphertext, &[context.as_slice(), b"x"].concat()).is_err());

            // It also fails if the last byte changes. A version mark has its number there.
            let last = ciphertext.last_mut().expect("a byte");
            *last ^= 1;
            prop_assert!(final_key.open(ciphertext, &context).is_err());
        }
    }
}

/// Only the admin may use the [clients key](crate::signing_secret). It is recognized by its
/// creator.
///
/// `add_removed` merges a deleted key into a key, optionally with a switch to the deleted key's
/// HMAC key. `hmac_created_by` shows whose HMAC key is in use.
#[test]
fn the_key_for_aws_client_secrets_stays_restricted() {
    let key_created_by = |created_by: &str| {
        let first = KeyVersion::generate(Cipher::Aes256, Timestamp::ZERO, created_by)
            .expect("random bytes");
        VersionedKey::from(first)
    };

    // The key stays the clients key after a rotation, even if its first version is disabled.
    let mut rotated = key_created_by(CLIENTS_KEY_CREATOR);
    rotated.add(2, version(Cipher::Aes256), /* encrypts */ true);
    rotated.disable_first(/* is_erased */ false);
    assert!(rotated.is_clients_key() && rotated.hmac_created_by() == CLIENTS_KEY_CREATOR);

    // Amy's key stays ordinary if Bob's key is merged into it, and keeps its own HMAC key.
    let mut other = key_created_by("amy");
    assert!(!other.is_clients_key() && other.hmac_created_by() == "amy");
    other.add_removed(key_created_by("bob"), /* gives_hmac */ false);
    assert!(!other.is_clients_key() && other.hmac_created_by() == "amy");

    // Merging the clients key into Amy's key makes that a clients key, with the merged HMAC key.
    other.add_removed(rotated, /* gives_hmac */ true);
    assert!(other.is_clients_key() && other.hmac_created_by() == CLIENTS_KEY_CREATOR);
}

#[test]
fn only_its_own_ciphertexts_are_attributed_to_a_disabled_first_version() {
    let mut key = key(&[]);
    let ciphertext = seal(&key, b"text", b"context");
    key.add(2, version(Cipher::Aes256), /* encrypts */ true);
    key.disable_first(/* is_erased */ false);
    assert_eq!(key.disabled_version_of(&ciphertext, b"context"), Some(1));
    for malformed in [&[0; 3][..], &[0; 80]] {
        assert_eq!(key.disabled_version_of(malformed, b"context"), None);
    }
}
