//! What a node checks, records and waits for before it serves. Start with [`prepare`].

pub mod former_directory;
pub(crate) mod inaccessible_files;
pub(crate) mod level_age;
pub(crate) mod prepare;
pub(crate) mod restart_check;
pub(crate) mod restarts;
pub(crate) mod server;
mod sidecar;
pub(crate) mod waiting;
pub(crate) mod writable;
