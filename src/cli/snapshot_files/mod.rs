//! What the commands for backups and restores share: the choice of a file in a folder, the root
//! keys that open it, the records of what it leaves out, and the warnings after its restore.

pub(crate) mod digest;
pub(crate) mod folder;
pub(crate) mod index;
pub(crate) mod names;
pub(crate) mod restored;
pub(crate) mod root_keys;
pub(crate) mod settings;
