//! The Raft log and the vote. Start with [`store`].

pub(crate) mod history;
pub(crate) mod leaders;
pub(crate) mod mirror;
pub(crate) mod reader;
pub(crate) mod recent_entries;
pub(crate) mod sizes;
pub(crate) mod store;
pub(crate) mod table;
pub(crate) mod traced;
pub(crate) mod witness;
pub(crate) mod write_delay;
