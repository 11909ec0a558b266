//! Tests of signing keys. `cluster-tests` compares the signatures with those of other
//! implementations.

use super::*;
use crate::any_key::AnyVersion;
use crate::hash::HashAlgorithm;
use crate::key_version::{DecodeError, KeyVersion};

fn stored_version(key_type: SigningKeyType) -> SigningKeyVersion {
    let version = SigningKeyVersion::generate(key_type, "me".to_owned()).unwrap();
    SigningKeyVersion::decode(version.encode().unwrap().expose()).unwrap()
}

fn key(key_type: SigningKeyType) -> VersionedSigningKey {
    VersionedSigningKey::new(stored_version(key_type), VersionUse::SignAndVerify)
}

#[test]
fn a_signature_verifies_only_for_its_message() {
    for key in SigningKeyType::ALL.map(key) {
        for is_jws in [false, true] {
            let options = SignatureOptions {
                is_jws,
                ..SignatureOptions::default()
            };
            let (_, signature) = key.sign(None, b"", options).unwrap();
            assert_eq!(
                key.verify(1, b"", &signature, options),
                Ok(()),
                "{:?}",
                key.key_type()
            );

            for (message, signature) in [
                (&b"x"[..], &signature[..]),
                (b"", &signature[1..]),
                (b"", &[]),
            ] {
                assert_eq!(
                    key.verify(1, message, signature, options),
                    Err(SignatureError::Mismatch)
                );
            }
        }
    }
}

#[test]
fn a_digest_stands_for_its_message_and_needs_its_length() {
    for key in [
        SigningKeyType::P256,
        SigningKeyType::P521,
        SigningKeyType::Rsa2048,
    ]
    .map(key)
    {
        let unhashed = SignatureOptions {
            hash: Some(HashAlgorithm::Sha384),
            ..SignatureOptions::default()
        };
        let prehashed = SignatureOptions {
            is_prehashed: true,
            ..unhashed
        };
        let digest = HashAlgorithm::Sha384.digest(b"x");

        let (_, signature) = key.sign(None, &digest, prehashed).unwrap();
        assert_eq!(key.verify(1, b"x", &signature, unhashed), Ok(()));

        for length in [0, 20, 47, 65] {
            assert_eq!(
                key.sign(None, &vec![1; length], prehashed),
                Err(options::WRONG_DIGEST_LENGTH)
            );
        }
    }
}

#[test]
fn only_auto_accepts_both_salt_lengths() {
    use SaltLength::{Auto, Bytes, Hash};
    let key = key(SigningKeyType::Rsa2048);
    let with_salt = |salt_length| SignatureOptions {
        salt_length,
        ..SignatureOptions::default()
    };
    // Each case has the salt for signing, and whether each of the four salts below verifies.
    for (signing_salt, expected) in [
        (Auto, [true, false, false, true]),
        (Hash, [true, true, true, false]),
    ] {
        let (_, signature) = key.sign(None, b"x", with_salt(signing_salt)).unwrap();
        // For this key, a digest has 32 bytes, and the longest salt has 222.
        let results = [Auto, Hash, Bytes(32), Bytes(222)]
            .map(|salt| key.verify(1, b"x", &signature, with_salt(salt)).is_ok());
        assert_eq!(results, expected);
    }
    assert!(matches!(
        key.sign(None, b"x", with_salt(Bytes(20))),
        Err(SignatureError::InvalidInput(_))
    ));
}

#[test]
fn new_versions_and_added_keys_verify_but_do_not_sign() {
    let (key_type, options) = (SigningKeyType::Ed25519, SignatureOptions::default());
    let (first, second) = (stored_version(key_type), stored_version(key_type));

    // Sign with the versions 1 and 3 of a separate copy of the key.
    let mut old = VersionedSigningKey::new(first, VersionUse::SignAndVerify);
    old.add(3, Some(second.clone()), VersionUse::SignAndVerify);
    let [first_signature, second_signature] =
        [1, 3].map(|number| old.sign(Some(number), b"x", options).unwrap().1);

    // In the key under test, version 1 is disabled and version 2 is enabled. Version 4 is new, and
    // has the same key pair as version 3 of the copy, which a merge has added.
    let mut key = VersionedSigningKey::new(stored_version(key_type), VersionUse::Nothing);
    key.add(2, Some(stored_version(key_type)), VersionUse::SignAndVerify);
    key.add(4, Some(second), VersionUse::Verify);
    key.added.push(old);

    let (default_version, _) = key.sign(None, b"x", options).unwrap();
    assert_eq!(default_version, 2);
    for number in [3, 4] {
        assert_eq!(key.verify(number, b"x", &second_signature, options), Ok(()));
        assert_eq!(
            key.sign(Some(number), b"x", options),
            Err(SignatureError::UnknownVersion)
        );
    }

    // Disabling version 1 also disables version 1 of the added copy.
    assert_eq!(
        key.sign(Some(1), b"x", options),
        Err(SignatureError::DisabledVersion)
    );
    assert_eq!(
        key.verify(1, b"x", &first_signature, options),
        Err(SignatureError::DisabledVersion)
    );
}

#[test]
fn an_erased_version_keeps_its_purpose_and_identity_but_not_its_private_key() {
    let version = AnyVersion::Signing(stored_version(SigningKeyType::P256));
    let erased = version.encode_without_key().unwrap();
    assert_eq!(
        KeyVersion::decode(erased.expose()).err(),
        Some(DecodeError::SigningKey)
    );
    assert!(
        SigningKeyVersion::decode(erased.expose())
            .unwrap()
            .private_key
            .expose()
            .is_empty()
    );
    assert!(
        AnyVersion::decode(erased.expose())
            .unwrap()
            .has_same_origin(&version)
    );
    assert!(!AnyVersion::Signing(stored_version(SigningKeyType::P256)).has_same_origin(&version));
    assert!(SigningKeyVersion::decode(KeyVersion::generate_encoded("").unwrap().expose()).is_err());
}
