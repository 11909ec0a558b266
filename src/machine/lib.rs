//! The replicated state machine. It is pure: it uses no clock, randomness or I/O, and never sees plaintext keys.
//!
//! All replicas apply the same commands in the same order, and so reach the same state. The proposer decides everything
//! that could differ between replicas (time, random bytes, encryption) and puts it into the command. The limits that
//! decide whether a command is accepted are part of the format.
//!
//! A [`Command`] carries operations ([`Op`]), and applying it to the [`State`] gives an [`Outcome`] for each. Start with
//! `command.rs`, then read `apply.rs`.

mod added_keys;
mod aliases;
mod apply;
pub mod codec;
mod command;
mod deleted_keys;
mod id_stem;
pub mod image;
mod key_attributes;
mod key_settings;
mod key_uses;
pub mod level;
mod logged;
mod merge;
mod migration;
mod op_properties;
mod outcome;
mod recent_changes;
mod record;
mod reservations;
#[cfg(test)]
mod samples;
mod state;
mod versions;
mod whole_key;

pub use added_keys::KEY_PREDECESSORS_MAX;
pub use aliases::AliasTarget;
pub use command::{Command, Op, Proposal, RequestId, RestoreId};
pub use deleted_keys::{DeletedKey, DeletedStage, deleted_id, deleted_version_id};
pub use key_attributes::{KeyAttributes, KeyEdit};
pub use key_settings::{KeySettings, Schedule, SettingChange};
pub use key_uses::{KeyUse, LastUse};
pub use level::{Level, MinimumRelease};
pub use logged::LoggedCommand;
pub use merge::{MergedKey, MergedRecord};
pub use outcome::{Outcome, Rejection, Reply};
pub use recent_changes::{PolicyChanges, VersionChanges};
pub use record::{
    AssignmentRecord, Digest32, KeyLocation, KeyRecord, Migration, MigrationStep, PendingKeyChange,
    PolicyRecord, RecordId, RecordKind, Reservation, RootKeyInfo, Sealed, SealedVersion,
    VersionRecord, VersionStage,
};
pub use state::{Change, RecordCounts, State};
pub use versions::{VersionChange, version_id};
pub use whole_key::{NamedKeys, RemovedKey, WholeKey};
