//! Tests of the encrypted file keystore.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use keswick_base::clock::Timestamp;
use keswick_base::text::base64;
use tempfile::TempDir;

use super::*;
use crate::fs::FsStore;
use crate::testing::contract;

/// Creates a directory whose file `mk` holds a master key of the bytes 0x64 to 0x83.
fn root() -> (TempDir, PathBuf) {
    let root = tempfile::tempdir().expect("a directory");
    let master_key_path = root.path().join("mk");
    let master_key: Vec<u8> = (0x64..=0x83).collect();
    std::fs::write(&master_key_path, master_key).expect("a file");
    (root, master_key_path)
}

fn name(name: &str) -> KeyName<'_> {
    KeyName::parse(name).expect("a name")
}

async fn write_file_and_get(store: &EncryptedFsStore, key: &str, file: &str) -> Vec<u8> {
    let content = base64::decode(file.as_bytes()).expect("base64");
    std::fs::write(store.files.path().join(key), content).expect("a file");
    let value = store.get(name(key)).await.expect("a value");
    value.expose().to_vec()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn keeps_the_contract() {
    let (root, master_key_path) = root();
    let open = |path: &Path| {
        Arc::new(EncryptedFsStore::open(path, &master_key_path, "AES256").expect("a store"))
    };
    let count = AtomicUsize::new(0);
    contract::check(contract::LARGE, || {
        let number = count.fetch_add(1, Ordering::Relaxed);
        open(&root.path().join(format!("keys-{number}")))
    })
    .await;
    contract::check_durable(|| open(&root.path().join("durable"))).await;
}

#[tokio::test]
async fn reads_files_written_by_minio_kes() {
    let (root, master_key_path) = root();
    let open = |directory: &str, cipher: &str| {
        let path = root.path().join(directory);
        EncryptedFsStore::open(&path, &master_key_path, cipher).expect("a store")
    };
    let aes = open("aes", "AES256");
    let file = "BsMBn7DgD5qPgEKHgTVMq2G/GrrLAAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGw==";
    assert_eq!(write_file_and_get(&aes, "my-key", file).await, b"hello");
    let chacha = open("chacha", "ChaCha20");
    let file = "eXfoRaKa03t8dyvEIqazEZBxsZ5KAAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGw==";
    assert_eq!(write_file_and_get(&chacha, "my-key", file).await, b"hello");

    std::fs::write(&master_key_path, b"passwordpasswordpasswordpassword").expect("a file");
    let store = open("other", "AES256-GCM_SHA256");
    let file = "Eu4t1j1T8CuLjgxqZoCBXguh6DJ+Jg4oZyhPUE6CNsgeGGZ3UhxQ0Eozh1A0THfsx/EK9rc97V2RTg5U";
    let value = write_file_and_get(&store, "test-kek", file).await;
    assert_eq!(value, b"my-plaintext-kek");
}

#[tokio::test]
async fn a_modified_or_renamed_file_fails_to_decrypt() {
    let (root, master_key_path) = root();
    let path = root.path().join("keys");
    let store = EncryptedFsStore::open(&path, &master_key_path, "AES256").expect("a store");
    let value = SecretBytes::new(b"value".to_vec());
    store.create(name("key"), value).await.expect("created");
    let file = path.join("key");
    let content = std::fs::read(&file).expect("a file");
    // Encryption adds a tag of 16 bytes, an IV of 16 bytes, and a nonce of 12 bytes.
    assert_eq!(content.len(), b"value".len() + 16 + 16 + 12);
    assert!(!content.windows(5).any(|window| window == b"value"));

    let mut forgeries = vec![Vec::new(), content[1..].to_vec()];
    for at in 0..content.len() {
        let mut forged = content.clone();
        forged[at] ^= 1;
        forgeries.push(forged);
    }

    for forged in forgeries {
        std::fs::write(&file, &forged).expect("a file");
        let read = store.get(name("key")).await;
        assert!(
            matches!(read, Err(StoreError::NotAuthentic { .. })),
            "{forged:?}"
        );
    }

    std::fs::write(path.join("renamed"), &content).expect("a file");
    let read = store.get(name("renamed")).await.err().expect("refused");
    let text = format!(
        "efs: key 'renamed' cannot be decrypted with masterKeyPath '{}' and masterKeyCipher \
         'AES256': its file in '{}' is corrupted, or was written with another master key",
        master_key_path.display(),
        path.display()
    );
    assert_eq!(read.to_string(), text);

    std::fs::write(&file, &content).expect("a file");
    let value = store.get(name("key")).await.expect("a value");
    assert_eq!(value.expose(), b"value");
}

#[test]
fn errors_name_the_invalid_setting() {
    let (root, master_key_path) = root();
    let path = root.path().join("keys");
    let open_error = |master_key_path: &Path, cipher: &str| {
        EncryptedFsStore::open(&path, master_key_path, cipher)
            .err()
            .expect("refused")
            .to_string()
    };

    let missing = root.path().join("none");
    assert_eq!(
        open_error(&missing, "AES256"),
        format!("master key not found: '{}'", missing.display())
    );
    assert!(
        path.is_dir(),
        "the directory is created before the key is read"
    );

    assert_eq!(
        open_error(&master_key_path, "aes256"),
        "crypto: secret key type 'aes256' is not supported; set \
         'keystore.encryptedfs.masterKeyCipher' to AES256 or ChaCha20"
    );

    let key = [7; 32];
    let hex = ": the content is hexadecimal; convert it with 'xxd -r -p'";
    for (file, hint) in [
        (vec![1; 0], ""),
        (vec![1; 31], ""),
        (vec![1; 33], ""),
        (vec![1; 100_000], ""),
        (
            [&key[..], b"\n"].concat(),
            "; remove the line break at its end",
        ),
        (
            [&key[..], b"\r\n"].concat(),
            "; remove the line break at its end",
        ),
        (b"0a".repeat(32), hex),
        ([&b"0A".repeat(32)[..], b"\n"].concat(), hex),
        (
            format!("{}\n", base64::encode(&key)).into_bytes(),
            ": the content is base64; convert it with 'base64 -d'",
        ),
    ] {
        std::fs::write(&master_key_path, &file).expect("a file");
        let text = format!(
            "invalid master key size for 'AES256': '{}' has {} bytes, and 32 are needed{hint}",
            master_key_path.display(),
            file.len()
        );
        assert_eq!(open_error(&master_key_path, "AES256"), text);
    }
}

#[test]
fn the_banner_names_kind_and_path() {
    let (root, master_key_path) = root();
    let path = root.path().join("keys");
    let store = EncryptedFsStore::open(&path, &master_key_path, "ChaCha20").expect("a store");
    let text = format!("Encrypted Filesystem: {}", path.display());
    assert_eq!(store.describe().to_string(), text);
}

/// A keystore that can't decrypt its existing keys must not open, so that no new key is written
/// with the wrong settings.
#[tokio::test]
async fn a_master_key_that_decrypts_no_key_is_rejected() {
    let (root, master_key_path) = root();
    let path = root.path().join("keys");
    let open = |master_key_path: &Path, cipher: &str| {
        EncryptedFsStore::open(&path, master_key_path, cipher).map_err(|error| error.to_string())
    };
    let open_error = |master_key_path: &Path, cipher: &str| {
        open(master_key_path, cipher).err().expect("refused")
    };
    let new_value = || {
        let key = KeyVersion::generate(Cipher::Aes256, Timestamp::now(), "me").expect("a key");
        key.encode().expect("text")
    };
    let store = open(&master_key_path, "AES256").expect("a store");
    store.create(name("a"), new_value()).await.expect("created");
    store.create(name("b"), new_value()).await.expect("created");

    let other = root.path().join("other");
    std::fs::write(&other, [9; 32]).expect("a file");
    let text = open_error(&other, "AES256");
    let setting = format!("masterKeyPath '{}'", other.display());
    assert!(text.contains(&setting) && text.contains("keys"), "{text}");
    let text = open_error(&master_key_path, "ChaCha20");
    assert!(text.ends_with("they were written with 'AES256'"), "{text}");
    let text = FsStore::open(&path).err().expect("refused").to_string();
    assert!(
        text.contains("written with `keystore.encryptedfs`"),
        "{text}"
    );

    // One decryptable key is enough, because the other files may be corrupted.
    std::fs::write(path.join("a"), [1; 100]).expect("a file");
    open(&master_key_path, "AES256").expect("a store");

    let plain = root.path().join("plain");
    let store = FsStore::open(&plain).expect("a store");
    store.create(name("a"), new_value()).await.expect("created");
    let sealed = EncryptedFsStore::open(&plain, &master_key_path, "AES256");
    let text = sealed.err().expect("refused").to_string();
    assert!(text.contains("are not encrypted"), "{text}");
    // A file that is neither a key nor a ciphertext doesn't prevent the server from starting.
    std::fs::write(plain.join("a"), [b'x'; 100]).expect("a file");
    FsStore::open(&plain).expect("a store");
}
