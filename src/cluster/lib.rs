//! The cluster as a keystore. It either stores the keys itself, or coordinates the changes to an
//! external keystore.
//!
//! [`RaftKeyStore`] stores keys, [`CoordinatedKeyStore`] is in front of an external keystore, and
//! [`ClusterAdmin`] offers snapshots, root key rotation and the other commands of the admin. Start
//! with [`RaftKeyStore`].
//!
//! A module uses only modules that follow it in this table:
//!
//! | layer | modules |
//! |---|---|
//! | the admin's commands | `admin`, `policies` |
//! | work on all keys | `snapshot`, `migration` |
//! | keystores | `external`, `in_memory`, `secrets`, `keys` |
//! | encryption of records | `root_key` |
//! | access to Raft | `replica`, `old_records`, `full_disks`, `error`, `limits` |

mod admin;
mod error;
mod external;
mod full_disks;
mod in_memory;
mod keys;
mod limits;
mod migration;
mod old_records;
mod policies;
mod replica;
mod root_key;
mod secrets;
mod snapshot;
#[cfg(test)]
mod test_samples;

pub use admin::ClusterAdmin;
pub use admin::backup::setting_digest;
pub use admin::migration::MigrationError;
pub use admin::status::{ClusterStatusView, Health};
pub use error::KeyLocationMismatch;
pub use external::coordinated_keystore::CoordinatedKeyStore;
pub use external::shared_keystore::{NotShared, SharedKeyStore};
pub use in_memory::InMemoryKeyStore;
pub use keys::keystore::{KeyLifecycleSettings, RaftKeyStore};
pub use keys::maintenance::{ClusterHourDuration, run_key_maintenance};
pub use migration::{
    CutOverError, MigratableKeyStore, MigrationProgress, RollBackError, RollBackOptions,
};
pub use policies::{
    AssignedIdentities, EnforcedRevisionTracker, PolicyAdmin, PolicyChangeError,
    replicated_policies, replicated_update,
};
pub use root_key::availability::RootKeyAvailability;
pub use root_key::rotation::RotationError;
pub use root_key::seals::{RecordSealer, SealError};
pub use root_key::share_collector::KeyShareCollector;
pub use root_key::unseal_progress::NodeSealed;
pub use root_key::unusable_share::UnusableShare;
pub use secrets::{SecretError, SecretStore, SecretVersionChange};
pub use snapshot::bucket::{list_snapshots, read_object, state_object_name};
pub use snapshot::coverage::BackupCoverage;
pub use snapshot::open::{OpenSnapshotError, read_snapshot};
pub use snapshot::record::BackupRecord;
pub use snapshot::restore::differences::compare_former_snapshot;
pub use snapshot::restore::{MergeConflict, MergeReport, RestoreError, UploadError};
pub use snapshot::save::{SaveSnapshotError, SnapshotStream, write_snapshot};
#[cfg(debug_assertions)]
pub use snapshot::schedule::override_early_pause_for_tests;
pub use snapshot::schedule::{
    OfferedSnapshots, SnapshotDestination, SnapshotSchedule, SnapshotScheduler,
    scheduled_snapshot_time,
};
