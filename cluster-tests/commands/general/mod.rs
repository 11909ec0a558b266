//! Tests of what all commands have in common, and of a first session.

mod everyday_jobs;
mod first_steps;
mod habits;
mod http_proxy;
mod input_and_output;
mod machine_limits;
mod morning_check;
mod overview;
mod quickstart;
mod safe_defaults;
mod silent_node;
