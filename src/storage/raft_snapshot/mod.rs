//! Raft snapshots, which replace older log entries. Start with [`store`].

pub(crate) mod builder;
pub(crate) mod store;
mod successor;
