//! The error of a lookup.

use std::io;

/// Why the current addresses of a host are unknown.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LookupError {
    /// The system's resolver has returned an error.
    #[error("the lookup of the name '{host}' has failed: {reason}")]
    Failed {
        /// The host name.
        host: String,
        /// Message of the system's resolver.
        reason: String,
    },
    /// The first lookup of this host name is still in progress.
    #[error("the lookup of the name '{0}' has not finished")]
    Unfinished(String),
}

impl LookupError {
    pub(crate) fn failed(host: &str, error: &io::Error) -> Self {
        let text = error.to_string();
        let reason = text.trim_start_matches("failed to lookup address information: ");
        Self::Failed {
            host: host.to_owned(),
            reason: reason.to_owned(),
        }
    }
}

impl From<LookupError> for io::Error {
    fn from(error: LookupError) -> Self {
        Self::other(error)
    }
}
