//! Stored keys and ciphertexts, in the current formats, the legacy formats and those of Vault.

use std::sync::LazyLock;

use keswick_base::clock::Timestamp;
use keswick_base::secret::Key256;
use keswick_base::text::base64;
use keswick_crypto::any_key::AnyVersion;
use keswick_crypto::cipher::{Cipher, RANDOM_BYTES, SecretKey};
use keswick_crypto::key_version::KeyVersion;
use keswick_crypto::versioned_key::{TransitContext, VersionedKey};
use serde_json::json;

const PLAINTEXT: &[u8] = b"plaintext";
const CONTEXT: &[u8] = b"context";
const RANDOM: [u8; RANDOM_BYTES] = [9; RANDOM_BYTES];

/// A new key, a rotated key, and an imported key for each format of Vault.
static KEYS: LazyLock<Vec<VersionedKey>> = LazyLock::new(|| {
    let version = |cipher, byte| KeyVersion {
        key: SecretKey::new(cipher, Key256::new([byte; 32])),
        hmac: None,
        created_at: Timestamp {
            seconds: 1,
            nanos: 0,
        },
        created_by: String::new(),
    };
    let mut rotated = VersionedKey::from(version(Cipher::ChaCha20, 2));
    rotated.add(2, version(Cipher::ChaCha20, 3), true);

    let mut keys = vec![version(Cipher::Aes256, 1).into(), rotated];
    for version in super::vault_backups::first_versions() {
        if let AnyVersion::Encryption(version) = version
            && keys
                .iter()
                .all(|key| key.vault_format() != version.key.vault_format())
        {
            keys.push(version.into());
        }
    }
    keys
});

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for key in &*KEYS {
        let sealed = match key.vault_format() {
            Some(format) => format.seal_test_message(key.first().key.bytes(), PLAINTEXT, CONTEXT),
            None => key.seal(&RANDOM, PLAINTEXT, CONTEXT).ok(),
        };
        seeds.push(sealed.expect("a ciphertext"));
    }

    // Convert the first ciphertext to the legacy formats, MessagePack and JSON.
    let sealed = seeds[0]
        .strip_suffix(&RANDOM)
        .expect("the random bytes")
        .to_vec();
    let (iv, nonce) = RANDOM.split_at(16);
    seeds.push(
        [
            b"\x95\xa6AES256\xa0\xc4\x10",
            iv,
            b"\xc4\x0c",
            nonce,
            b"\xc4\x19",
            &sealed,
        ]
        .concat(),
    );
    let [iv, nonce, bytes] = [iv, nonce, &sealed].map(base64::encode);
    let old = json!({"aead": "AES-256-GCM-HMAC-SHA-256", "iv": iv, "nonce": nonce, "bytes": bytes});
    seeds.push(old.to_string().into());

    let legacy_key = json!({
        "bytes": base64::encode(&[1; 32]),
        "algorithm": "AES256-GCM_SHA256",
        "created_at": "2022-01-02T03:04:05.6+01:00",
        "created_by": "amy",
    });
    seeds.push(legacy_key.to_string().into());

    for version in super::vault_backups::first_versions() {
        let stored = version.encode().expect("a valid key").expose().to_vec();
        seeds.push(base64::decode(&stored).unwrap_or(stored));
    }
    seeds
}

pub(super) fn check(input: &[u8]) -> bool {
    // Also encode the input, so that mutations reach the bytes behind the base64 of a stored key.
    check_stored(input) | check_stored(base64::encode(input).as_bytes()) | check_ciphertext(input)
}

fn check_stored(stored: &[u8]) -> bool {
    let Ok(version) = AnyVersion::decode(stored) else {
        return false;
    };

    let _ = version.summary().created_at.to_rfc3339();
    if let AnyVersion::Signing(version) = &version {
        let _ = version.public_key.to_vault_text();
    }

    // A legacy key has no HMAC key, and can't be encoded.
    if let Ok(encoded) = version.encode() {
        let copy = AnyVersion::decode(encoded.expose()).expect("our own encoding");
        assert_eq!(
            copy.encode().expect("a valid key").expose(),
            encoded.expose()
        );
    }
    true
}

fn check_ciphertext(input: &[u8]) -> bool {
    let fields = TransitContext {
        context: CONTEXT,
        associated_data: b"",
        combined: CONTEXT,
    };

    let mut is_authentic = false;
    for key in &*KEYS {
        let opened = [
            key.open(input, CONTEXT).ok(),
            key.open_for_transit(1, input, fields),
        ];
        for plaintext in opened.iter().flatten() {
            assert_eq!(plaintext.expose(), PLAINTEXT, "a forged ciphertext");
            is_authentic = true;
        }
    }
    is_authentic
}
