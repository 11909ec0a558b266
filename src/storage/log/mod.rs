//! The stored Raft log and vote, and what is kept in memory about them. Start with [`table`].

pub(crate) mod history;
pub(crate) mod leaders;
pub(crate) mod mirror;
pub(crate) mod sizes;
pub(crate) mod table;
pub(crate) mod traced;
pub(crate) mod witness;
pub(crate) mod write_delay;
