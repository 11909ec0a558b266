//! Basic types and helpers that all other crates use. Nothing here uses the network.
//!
//! The main types are [`name::KeyName`], [`identity::Identity`], the wrappers in [`secret`], and [`published::Published`],
//! through which actors share their state. Start with [`name`].

pub mod background;
pub mod backoff;
pub mod base64;
pub mod clock;
#[cfg(any(test, feature = "test-util"))]
pub mod cpu_time;
#[cfg(any(test, feature = "test-util"))]
pub mod disk_reads;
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
#[cfg(any(test, feature = "test-util"))]
pub mod polling;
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
