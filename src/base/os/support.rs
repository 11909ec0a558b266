//! Disables the features on Windows whose safety we can prove only on Linux and macOS.

use super::system;

/// A function of the program is not available on Windows.
#[derive(Debug, thiserror::Error)]
#[error("{0} is not available on Windows; use WSL 2 or Docker")]
pub struct NeedsUnix(&'static str);

impl NeedsUnix {
    /// Returns the error for `function`, such as "the sidecar".
    pub fn new(function: &'static str) -> Self {
        Self(function)
    }
}

/// Checks that `function` is available on this system. Call this before anything is changed.
///
/// # Errors
///
/// [`NeedsUnix`] on Windows.
pub fn require_unix(function: &'static str) -> Result<(), NeedsUnix> {
    if system::IS_UNIX {
        Ok(())
    } else {
        Err(NeedsUnix(function))
    }
}
