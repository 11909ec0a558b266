//! Implements openraft's storage traits: [`log`] for the log and the vote, and [`state`] for the
//! state machine.

pub(crate) mod log;
pub(crate) mod log_reader;
mod recent_entries;
pub(crate) mod state;
