//! Migration of keys between the cluster and an external keystore.

mod admin;
pub(super) mod copier;
mod cut_over;
pub(super) mod keystore_selector;
mod migratable_keystore;
pub(super) mod pair;

pub use admin::MigrationError;
pub use cut_over::{CutOverError, MigrationProgress};
pub use migratable_keystore::MigratableKeyStore;
