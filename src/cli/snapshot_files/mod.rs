//! What the commands for backups and restores share: the choice of a file in a folder, the root
//! keys that open it, and the records of what it leaves out.

pub(crate) mod folder;
pub(crate) mod names;
pub(crate) mod root_keys;
