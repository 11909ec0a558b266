//! The name of this machine.

use super::system;

/// Returns the host name of this machine or container, or an empty string if it can't be read.
pub fn host_name() -> String {
    // A systemd service with `ProcSubset=pid` can read only the file.
    system::kernel_host_name()
        .or_else(|| std::fs::read_to_string("/etc/hostname").ok())
        .unwrap_or_default()
        .trim()
        .to_owned()
}
