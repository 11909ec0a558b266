//! Files, disks, signals and settings of the operating system.
//!
//! Everything that differs between systems is in [`system`], which has the same public items on
//! each. `unix` has what Linux and macOS share, and describes the purpose of those items.
//!
//! A new call belongs in `windows`, and in either `unix` or both `linux.rs` and `macos.rs`.

pub mod atomic_file;
pub mod cache;
pub mod device;
pub mod files;
pub mod host_name;
pub mod image_volume;
pub mod input_file;
pub mod os_error;
pub mod output_file;
pub mod process_stats;
pub mod signals;
pub mod support;
#[cfg_attr(target_os = "linux", path = "linux.rs")]
#[cfg_attr(target_os = "macos", path = "macos.rs")]
#[cfg_attr(windows, path = "windows/mod.rs")]
pub mod system;
#[cfg(unix)]
mod unix;
pub mod unwritten;
pub mod watched_files;

#[cfg(not(any(target_os = "linux", target_os = "macos", windows)))]
compile_error!("Keswick compiles only for Linux, macOS and Windows");
