//! Tests of keys that are created, rotated, removed and restored.

pub(crate) mod race;
pub(crate) mod removal_safeguards;
pub(crate) mod removed_keys;
pub(crate) mod rotation;
