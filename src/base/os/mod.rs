//! Files, disks and settings of the operating system.
//!
//! Everything that differs between systems is in [`system`], which has one file for each. The files
//! have the same public items.

pub mod atomic_file;
pub mod device;
pub mod files;
pub mod free_space;
pub mod host_name;
pub mod image_volume;
pub mod input_file;
pub mod os_error;
pub mod output_file;
pub mod process_stats;
#[cfg(any(target_os = "linux", target_os = "macos"))]
#[cfg_attr(target_os = "linux", path = "linux.rs")]
#[cfg_attr(target_os = "macos", path = "macos.rs")]
pub mod system;
pub mod unwritten;
pub mod watched_files;

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("Keswick compiles only for Linux and macOS; on Windows, use WSL 2 or Docker");
