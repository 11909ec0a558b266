//! What a node checks, records and waits for before it serves. Start with [`prepare`].

pub(crate) mod former_directory;
pub(super) mod inaccessible_files;
pub(super) mod level_age;
pub(super) mod prepare;
pub(super) mod restart_check;
pub(super) mod restarts;
pub(super) mod server;
pub(super) mod waiting;
pub(super) mod writable;
