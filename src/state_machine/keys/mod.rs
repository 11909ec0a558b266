//! The records that make up a key, and the operations that change them. Start with [`whole_key`].

pub(crate) mod added_keys;
pub(crate) mod aliases;
pub(crate) mod attributes;
mod current_keys;
pub(crate) mod essential;
pub(crate) mod id_stem;
pub(crate) mod merge;
mod removal;
pub(crate) mod removed_keys;
pub(crate) mod secrets;
pub(crate) mod settings;
pub(crate) mod uses;
pub(crate) mod versions;
pub(crate) mod whole_key;
