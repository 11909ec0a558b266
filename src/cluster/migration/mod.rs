//! Migration of keys between the cluster and an external keystore.

mod admin;
pub(crate) mod copier;
mod cut_over;
pub(crate) mod keystore_selector;
mod migratable_keystore;
pub(crate) mod pair;
mod progress;
mod removed_copies;
pub(crate) mod roll_back;

pub use admin::MigrationError;
pub use cut_over::CutOverError;
pub use migratable_keystore::MigratableKeyStore;
pub use progress::MigrationProgress;
pub use roll_back::{RollBackError, RollBackOptions};
