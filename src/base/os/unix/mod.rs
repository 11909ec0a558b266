//! The functions and settings that Linux and macOS share.

mod files;
mod process;
mod streams;

pub use self::files::*;
pub use self::process::*;
pub use self::streams::*;
use crate::text::quoting::Shell;

/// Whether the functions that [`crate::os::support`] guards are available.
pub const IS_UNIX: bool = true;

/// The shell for which commands are printed.
pub const SHELL: Shell = Shell::Posix;

/// Variable with the user's home directory.
pub const HOME_VARIABLE: &str = "HOME";

/// Where the Google Cloud tools keep their settings, below the home directory.
pub const GCLOUD_DIRECTORY: &str = ".config/gcloud";

/// Where MinIO's `mc` keeps its settings, below the home directory. Some packages install that
/// program as `mcli` or `minio-client`.
pub const MC_DIRECTORIES: [&str; 3] = [".mc", ".mcli", ".minio-client"];

/// Error number of a failed read or write of a disk.
pub const IO_ERROR: i32 = rustix::io::Errno::IO.raw_os_error();

/// Error number of a datagram that is too long.
pub const MESSAGE_SIZE_ERROR: i32 = rustix::io::Errno::MSGSIZE.raw_os_error();

/// Whether listeners set `SO_REUSEADDR`, so that a restarted server gets its port immediately.
pub const REUSES_ADDRESS: bool = true;
