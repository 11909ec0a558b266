//! The cluster as a keystore. It either stores the keys itself, or coordinates the changes to an external keystore.
//!
//! [`RaftKeyStore`] stores keys, [`CoordinatedKeyStore`] is in front of an external keystore, and [`ClusterAdmin`] offers
//! snapshots, root key rotation and the other commands of the admin. Start with [`RaftKeyStore`].

mod added_versions;
mod admin;
mod backup;
mod claims;
mod coordinated_keystore;
mod deleted_keys;
mod error;
mod facts;
mod in_memory;
mod key_attributes;
mod key_holders;
mod key_limit;
mod key_maintenance;
mod keystore;
mod migration;
mod opened_backup;
mod pending_claims;
mod phase;
mod policies;
mod replica;
mod restore;
mod root_key_availability;
mod root_rotation;
#[cfg(test)]
mod samples;
mod scheduled_backups;
mod seals;
mod shared_keystore;
mod versions;

pub use admin::{ClusterAdmin, ClusterStatusView, Health};
pub use backup::{BackupError, BackupStream, write_backup};
pub use coordinated_keystore::CoordinatedKeyStore;
pub use error::KeyLocationMismatch;
pub use in_memory::InMemoryKeyStore;
pub use key_holders::{KeyShareCollector, Sealed, UnusableShare};
pub use key_maintenance::{ClusterHourDuration, run_key_maintenance};
pub use keystore::{KeyLifecycleSettings, RaftKeyStore};
pub use migration::{CutOverError, MigratableKeyStore, MigrationError, MigrationProgress};
pub use opened_backup::{OpenBackupError, read_backup};
pub use policies::{
    AssignedIdentities, EnforcedRevisionTracker, PolicyAdmin, PolicyChangeError,
    replicated_policies, replicated_update,
};
pub use restore::{MergeConflict, MergeReport, RestoreError, UploadError};
pub use root_key_availability::RootKeyAvailability;
pub use root_rotation::RotationError;
pub use scheduled_backups::{BackupSchedule, BackupScheduler};
pub use seals::{RecordSealer, SealError};
pub use shared_keystore::{NotShared, SharedKeyStore};
