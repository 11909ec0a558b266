//! Tests of the commands that save, copy and restore snapshots.

pub(super) mod backup;
mod backup_sequences;
mod recovery_key;
mod restore;
mod snapshots;
