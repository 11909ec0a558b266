//! Tests of the start, the reload, the shutdown and the limits of a server.

pub(crate) mod blocked_responses;
pub(crate) mod config_check;
pub(crate) mod docker;
pub(crate) mod hostile;
pub(crate) mod lifecycle;
mod object_store_requests;
mod pipelining;
pub(crate) mod reload;
pub(crate) mod reload_command;
pub(crate) mod start_order;
mod threads;
pub(crate) mod timeouts_and_limits;
