//! The replicated state machine. It is pure: it uses no clock, randomness or I/O, and never sees
//! plaintext keys.
//!
//! All replicas apply the same commands in the same order, and so reach the same state. The
//! proposer decides everything that could differ between replicas (time, random bytes, encryption)
//! and puts it into the command. The limits that decide whether a command is accepted are part of
//! the format.
//!
//! A [`Command`] carries operations ([`Op`]), and applying it to the [`State`] gives an [`Outcome`]
//! for each. Start with `command.rs`, then read `apply.rs`.

mod admins;
mod apply;
mod claims;
pub mod codec;
mod command;
mod dry_run;
mod erasure;
pub mod image;
mod keys;
pub mod level;
mod limits;
mod logged;
mod members;
mod memory;
mod migration;
mod op_properties;
mod outcome;
mod policies;
mod recent_changes;
mod record;
mod record_map;
mod restore;
mod root_keys;
mod sites;
mod state;
mod stored_size;
#[cfg(test)]
mod test_samples;
mod unconfirmed;

pub use admins::AdminRecord;
pub use command::{Command, Op, Proposal, RequestId, RestoreId};
pub use dry_run::RestoreDryRun;
pub use keys::added_keys::ADDED_KEYS_MAX;
pub use keys::aliases::AliasTarget;
pub use keys::attributes::{KeyAttributes, KeyEdit};
pub use keys::essential::{ESSENTIAL_KEYS_MAX, EssentialChange, EssentialMark};
pub use keys::id_stem::first_secret_id;
pub use keys::merge::{MergedKey, MergedRecord};
pub use keys::removed_keys::{RemovedKeyRecord, RemovedStage, removed_id, removed_version_id};
pub use keys::secrets::SecretUsage;
pub use keys::settings::{KeySettings, Schedule, SettingChange};
pub use keys::uses::{KeyUse, LastUse, RECORDING_START};
pub use keys::versions::{VersionChange, version_id};
pub use keys::whole_key::{NamedKeys, RemovedKey, WholeKey};
pub use level::{Level, MinimumRelease};
pub use logged::LoggedCommand;
pub use members::MemberRecord;
pub use migration::KEPT_AFTER_MIGRATION_HOURS;
pub use outcome::{Outcome, Rejection, Reply};
pub use recent_changes::{PolicyChanges, VersionChanges};
pub use record::{
    AssignmentRecord, ClaimRecord, Digest32, KeyKind, KeyLocation, KeyRecord, Migration,
    MigrationStep, PendingKeyChange, PolicyRecord, RecordId, RecordKind, RootKeyInfo, Sealed,
    SealedVersion, VersionRecord, VersionStage,
};
pub use sites::{SiteChange, Sites};
pub use state::{Change, RecordCounts, RestoredDigest, RestoredRevision, State};
pub use stored_size::StoredSize;
pub use unconfirmed::UnconfirmedState;
