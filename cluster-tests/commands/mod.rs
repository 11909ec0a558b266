//! Tests of the command line.

pub(crate) mod first_steps;
pub(crate) mod http_proxy;
pub(crate) mod migrate_command;
pub(crate) mod quickstart;
