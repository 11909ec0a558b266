//! Tests of the start, the reload, the shutdown and the limits of a server.

mod blocked_responses;
mod config_check;
mod docker;
mod hostile;
mod lifecycle;
mod object_store_requests;
mod pipelining;
mod reload;
mod reload_command;
mod start_order;
mod threads;
mod timeouts_and_limits;
