//! Errors of the file keystores. These are `fs`, which stores keys unencrypted, and `encryptedfs`
//! (`efs` in messages), which encrypts them with a *master key*.

use std::io;
use std::path::PathBuf;

use keswick_base::os::support::NeedsUnix;
use keswick_crypto::random;

use crate::limits::STORED_VALUE_BYTES_MAX;

/// Error from opening a file keystore.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// File keystores are not available on this system.
    #[error(transparent)]
    NeedsUnix(#[from] NeedsUnix),
    /// The path exists but is not a directory.
    #[error("{store}: '{}' is not a directory", path.display())]
    NotADirectory {
        /// Short name of the keystore.
        store: &'static str,
        /// The configured path.
        path: PathBuf,
    },
    /// The directory can't be opened or created.
    #[error("{store}: failed to open directory '{}': {source}", path.display())]
    Directory {
        /// Short name of the keystore.
        store: &'static str,
        /// The configured path.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The master key file doesn't exist.
    #[error("master key not found: '{}'", path.display())]
    MasterKeyNotFound {
        /// The configured path.
        path: PathBuf,
    },
    /// The master key file cannot be read.
    #[error("failed to read master key '{}': {source}", path.display())]
    MasterKeyUnreadable {
        /// The configured path.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The master key file is not exactly 32 bytes long.
    #[error(
        "invalid master key size for '{cipher}': '{}' has {bytes} bytes, and 32 are needed{hint}",
        path.display()
    )]
    MasterKeySize {
        /// The configured cipher.
        cipher: String,
        /// The configured path.
        path: PathBuf,
        /// Actual size of the file.
        bytes: u64,
        /// Advice on converting the file, or empty if its format is not recognized.
        hint: &'static str,
    },
    /// The keys were encrypted with a different master key.
    #[error(
        "efs: none of the keys in '{}' can be decrypted with masterKeyPath '{}' and \
         masterKeyCipher '{cipher}'; use the master key that they were written with",
        path.display(), master_key_path.display()
    )]
    OtherMasterKey {
        /// Directory of the keystore.
        path: PathBuf,
        /// Path of the master key file.
        master_key_path: PathBuf,
        /// The configured cipher.
        cipher: &'static str,
    },
    /// The keys were encrypted with a different cipher.
    #[error(
        "efs: none of the keys in '{}' can be decrypted with masterKeyCipher '{cipher}': they were \
         written with '{written}'",
        path.display()
    )]
    OtherCipher {
        /// Directory of the keystore.
        path: PathBuf,
        /// The configured cipher.
        cipher: &'static str,
        /// The cipher that the keys were encrypted with.
        written: &'static str,
    },
    /// The keystore is configured as `encryptedfs`, but its keys were written unencrypted by `fs`.
    #[error(
        "efs: the keys in '{}' are not encrypted: they were written with `keystore.fs`, not \
         `keystore.encryptedfs`; 'kes migrate' copies them to another directory",
        path.display()
    )]
    NotEncrypted {
        /// Directory of the keystore.
        path: PathBuf,
    },
    /// The keystore is configured as `fs`, but its keys were encrypted by `encryptedfs`.
    #[error(
        "fs: the keys in '{}' are encrypted: they were written with `keystore.encryptedfs`, not \
         `keystore.fs`",
        path.display()
    )]
    Encrypted {
        /// Directory of the keystore.
        path: PathBuf,
    },
    /// The configured cipher is not supported.
    #[error(
        "crypto: secret key type '{cipher}' is not supported; set \
         'keystore.encryptedfs.masterKeyCipher' to AES256 or ChaCha20"
    )]
    UnknownCipher {
        /// The configured cipher.
        cipher: String,
    },
}

/// Error from reading or writing a key file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    /// A file system operation failed.
    #[error("failed to {action} '{}': {source}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The file is corrupted, or was encrypted with a different master key or cipher.
    #[error(
        "key '{name}' cannot be decrypted with masterKeyPath '{}' and masterKeyCipher '{cipher}': \
         its file in '{}' is corrupted, or was written with another master key",
        master_key_path.display(), path.display()
    )]
    NotAuthentic {
        name: String,
        path: PathBuf,
        master_key_path: PathBuf,
        cipher: &'static str,
    },
    /// The directory entry with the key's name is not a regular file.
    #[error("'{}' is not a regular file", path.display())]
    NotAFile { path: PathBuf },
    /// The path no longer refers to the directory that was opened, for example because its volume
    /// was unmounted.
    #[error(
        "'{}' is not the directory that was opened; check that its volume is mounted",
        path.display()
    )]
    Replaced { path: PathBuf },
    /// An fsync of the directory failed, so a power failure could undo the latest changes. The
    /// error is permanent, see [`super::sync::DirectorySyncer`].
    #[error("failed to sync directory '{}': {source}", path.display())]
    NotSynced { path: PathBuf, source: io::Error },
    /// The file system doesn't support fsync on directories, so changes would not be durable.
    #[error(
        "the file system of '{}' cannot sync directories: changes would not be durable",
        path.display()
    )]
    CannotSync { path: PathBuf },
    /// The value to write, or the file that was read, exceeds the size limit.
    #[error("value for '{}' is larger than {STORED_VALUE_BYTES_MAX} bytes", path.display())]
    TooLarge { path: PathBuf },
    /// Generating a random name for a temporary file failed.
    #[error("failed to name a temporary file in '{}': {source}", path.display())]
    Random {
        path: PathBuf,
        source: random::RandomError,
    },
}
