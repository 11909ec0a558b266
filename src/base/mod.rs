//! Basic types, and helpers for threads, tasks and files. This module uses neither the network nor other modules of the
//! crate.

pub mod background;
pub mod backoff;
pub mod base64;
pub mod clock;
#[cfg(test)]
pub(crate) mod cpu_time;
#[cfg(test)]
pub(crate) mod disk_reads;
pub mod duration;
pub mod exit;
pub mod free_space;
pub mod http_proxy;
pub mod identity;
pub mod input_file;
pub mod limits;
pub mod name;
pub mod os_error;
pub mod output_file;
pub mod phase;
#[cfg(test)]
pub(crate) mod polling;
pub mod printable;
pub mod published;
pub mod pulse;
pub mod recent_events;
pub mod redaction;
pub mod secret;
pub mod task;
pub mod text;
pub mod trace;
pub mod unwritten;
pub mod user_input;
pub mod version;
pub mod watched_files;
