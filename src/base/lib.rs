//! Basic types and helpers that all other crates use. Nothing here uses the network.
//!
//! The main types are [`name::KeyName`], [`identity::Identity`], the wrappers in [`secret`], and
//! [`tasks::published::Published`], through which actors share their state. Start with [`name`].

pub mod absence;
pub mod clock;
pub mod cluster_error;
pub mod disk_budget;
pub mod effects;
pub mod identity;
pub mod limits;
pub mod log_throttle;
pub mod memory;
pub mod name;
pub mod os;
pub mod phase;
pub mod recent_events;
pub mod secret;
pub mod secret_path;
pub mod stored_name;
pub mod tasks;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
pub mod text;
pub mod trace;
pub mod version;
