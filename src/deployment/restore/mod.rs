//! What the commands for backups and restores share: the root keys that open a snapshot, the
//! comparison of its cluster's settings, and the warnings after its restore.

pub mod check;
pub mod restored;
pub mod root_keys;
pub mod settings;
