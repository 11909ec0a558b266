//! What a node checks, loads and records before it serves. Start with [`prepare`].

pub(crate) mod inaccessible_files;
pub(crate) mod prepare;
pub(crate) mod restart_check;
pub(crate) mod restarts;
pub(crate) mod server;
mod sidecar;
