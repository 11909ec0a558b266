//! Migration of keys between the cluster and an external keystore: copying, cut-over and
//! roll-back. The changes that clients make in the meantime go through
//! [`crate::external::migration_pair`].

mod copier;
pub(crate) mod cut_over;
mod migratable_keystore;
mod open;
mod progress;
mod removed_copies;
mod roll_back;

pub use cut_over::CutOverError;
pub use migratable_keystore::MigratableKeyStore;
pub use progress::MigrationProgress;
pub use roll_back::{RollBackError, RollBackOptions};
