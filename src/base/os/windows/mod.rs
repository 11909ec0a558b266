//! The functions and settings that are specific to Windows. `unix` and `linux.rs` describe the
//! purpose of each.
//!
//! Every protection that a server lacks here must be named in a warning, and in
//! `docs/start/windows.md`.

#![allow(
    missing_docs,
    reason = "the items of the same names for Linux have them"
)]

mod calls;
mod files;
mod process;
mod streams;

use windows_sys::Win32::Foundation::ERROR_IO_DEVICE;

pub use self::files::*;
pub use self::process::*;
pub use self::streams::*;
use crate::text::quoting::Shell;

pub const NAME: &str = "windows";

pub const IS_UNIX: bool = false;

pub const CLUSTER_REFUSAL: Option<&str> =
    Some("a cluster node is not available on Windows; use WSL 2 or Docker");

pub const SERVER_WARNING: Option<&str> = Some(
    "use Linux in production. On Windows, this server does not block debuggers or crash dumps, \
     notice changes to the certificate store, or monitor its memory, CPU time and open files",
);

pub const SWAP_REMEDY: &str = "only a server on Linux can lock its memory";

pub const SHELL: Shell = Shell::PowerShell;

pub const HOME_VARIABLE: &str = "USERPROFILE";

pub const GCLOUD_DIRECTORY: &str = r"AppData\Roaming\gcloud";

pub const MC_DIRECTORIES: [&str; 3] = ["mc", "mcli", "minio-client"];

pub const IO_ERROR: i32 = ERROR_IO_DEVICE.cast_signed();

/// `WSAEMSGSIZE`.
pub const MESSAGE_SIZE_ERROR: i32 = 10040;

/// On Windows, `SO_REUSEADDR` would let two servers share a port. A restart works without it.
pub const REUSES_ADDRESS: bool = false;
