//! Low-priority threads for work that must not slow down requests.

use std::io;

use super::supervision::supervise;
use crate::os::system;

/// Runs `work` on a new thread with low CPU priority, if the system allows that. A panic in `work`
/// stops the server.
///
/// # Errors
///
/// The operating system's error if it can't create the thread.
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || {
            system::lower_thread_priority();
            supervise(work);
        })
        .map(drop)
}
