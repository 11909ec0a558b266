//! Errors of `kes migrate`.

use std::path::PathBuf;

use keswick_base::name::KeyName;
use keswick_config::ConfigError;
use keswick_keystore::StoreError;

use crate::glob::BadPattern;

/// Error of a migration.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MigrateError {
    /// A configuration file is invalid or cannot be read.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A keystore cannot be opened.
    #[error("'{}': {reason}", config.display())]
    Open {
        /// Configuration file that describes the keystore.
        config: PathBuf,
        reason: String,
    },
    /// The name pattern is invalid.
    #[error(transparent)]
    Pattern(#[from] BadPattern),
    /// The target keystore already has a key with this name. Scripts match this message.
    #[error("key already exists")]
    Exists,
    /// A keystore operation on one key failed.
    #[error("key '{name}': {source}")]
    Key { name: String, source: StoreError },
    /// An operation on a whole keystore failed, such as listing or closing it.
    #[error(transparent)]
    Store(StoreError),
    /// All keys were copied, but the target is still marked as incomplete.
    #[error(
        "all keys were copied, but the entry '{note}', which marks the target as incomplete, could \
         not be removed: {0}; run this again with '--merge', or remove that entry",
        note = KeyName::INCOMPLETE
    )]
    RemoveMark(StoreError),
    /// The target lacks a key at the end of the migration.
    #[error(
        "key '{0}' is not in the target: it was created in the source, or lost in the target, \
         during the migration. The target stays marked as incomplete; run this again with '--merge'"
    )]
    Missing(String),
    /// Two source keys map to the same name in a case-insensitive target, so one would replace the
    /// other.
    #[error(
        "key '{0}': the target ignores the case of names, and the source has a different key whose \
         name differs only in case; select one of them with a pattern"
    )]
    SameName(String),
    /// Reading a key back from the target returned a different value than was written.
    #[error("key '{0}': the target returns a different value than was written")]
    Verification(String),
    /// A key was deleted at the target, and then neither the new nor the old value could be
    /// written.
    #[error("key '{name}': {source}; failed to restore the previous value: {restore}")]
    Restore {
        name: String,
        /// Error from writing the new value.
        source: StoreError,
        /// Error from writing the old value back.
        restore: StoreError,
    },
}
