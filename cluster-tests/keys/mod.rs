//! Tests of keys that are created, rotated, removed and restored.

mod race;
mod removal_safeguards;
mod removed_keys;
mod rotation;
