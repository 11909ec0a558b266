//! Keys and ciphertexts of the transit engine of Vault and OpenBao.
//!
//! An imported key keeps its version numbers. The imported versions of an encryption key only
//! decrypt, and the next version is one of our own. The imported versions of a signing key continue
//! to sign.

mod backup;
mod format;
mod key_pairs;

pub use backup::{
    AcceptedLosses, BackupError, IMPORTED_VERSIONS_MAX, VaultBackup, VaultKey, VaultVersions,
    check_signing_key,
};
pub use format::{Derivation, VAULT_OVERHEAD_MIN, VaultCipher, VaultFormat};
