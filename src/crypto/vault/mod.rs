//! Keys and ciphertexts of the transit engine of Vault and OpenBao.
//!
//! A key that is imported from there keeps its version numbers. The imported versions of an
//! encryption key only decrypt, and the next version is one of our own. Those of a signing key go
//! on signing.

mod backup;
mod format;
mod key_pairs;

pub use backup::{
    AcceptedLosses, BackupError, IMPORTED_VERSIONS_MAX, VaultBackup, VaultKey, VaultVersions,
    check_signing_key,
};
pub use format::{Derivation, VAULT_OVERHEAD_MIN, VaultCipher, VaultFormat};
