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

/// A new version comes from a rotation, and other nodes may not have it yet. The added key is a
/// copy that was rotated separately, and that the merge of a snapshot has attached.
#[test]
fn new_versions_and_added_keys_verify_but_do_not_sign() {
    let (key_type, options) = (SigningKeyType::Ed25519, SignatureOptions::default());
    let shared_pair = stored_version(key_type);

    // The copy has the versions 1 and 3. Sign with both before the merge.
    let mut copy = VersionedSigningKey::new(stored_version(key_type), VersionUse::SignAndVerify);
    copy.add(3, Some(shared_pair.clone()), VersionUse::SignAndVerify);
    let [signature_of_1, shared_signature] =
        [1, 3].map(|number| copy.sign(Some(number), b"x", options).unwrap().1);

    // The key itself has the disabled version 1, the active version 2 and the new version 4.
    // Version 4 reuses the key pair of version 3, so that one signature tests both.
    let mut key = VersionedSigningKey::new(stored_version(key_type), VersionUse::Nothing);
    key.add(2, Some(stored_version(key_type)), VersionUse::SignAndVerify);
    key.add(4, Some(shared_pair), VersionUse::Verify);
    key.added.push(copy);

    let (default_version, _) = key.sign(None, b"x", options).unwrap();
    assert_eq!(default_version, 2);

    let (added_version, new_version) = (3, 4);
    for number in [added_version, new_version] {
        assert_eq!(key.verify(number, b"x", &shared_signature, options), Ok(()));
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
        key.verify(1, b"x", &signature_of_1, options),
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
