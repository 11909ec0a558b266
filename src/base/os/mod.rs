//! Files, disks and settings of the operating system.

pub mod atomic_file;
pub mod free_space;
pub mod host_name;
pub mod input_file;
pub mod os_error;
pub mod output_file;
pub mod unwritten;
pub mod watched_files;
