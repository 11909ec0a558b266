//! Tests of keys that are created, rotated, removed and restored.

mod name_reuse;
mod race;
mod removal_safeguards;
mod removed_keys;
mod rotation;
