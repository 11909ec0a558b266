//! Reports a check that has no complete result. A command never leaves out a check silently,
//! because the user would take the missing warning for a passed check.

use std::time::Duration;

use keswick_client::ClientError;

use crate::terminal::output::{print_labeled_error, print_note};

/// Why a check has no complete result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unchecked {
    /// This identity or server can never run the check.
    #[error("{0}")]
    Unavailable(String),
    /// The check has failed, or run out of time.
    #[error("{0}")]
    Unfinished(String),
}

impl Unchecked {
    pub(crate) fn timed_out(limit: Duration) -> Self {
        Self::Unfinished(format!("the check ran out of time after {limit:?}"))
    }

    pub(crate) fn is_unfinished(&self) -> bool {
        matches!(self, Self::Unfinished(_))
    }

    /// Returns the sentence about a check whose `question` starts with a word such as "whether".
    pub(crate) fn message(&self, question: &str) -> String {
        format!("could not check {question}: {self}")
    }

    /// Prints the [message](Self::message): as a warning if a repeated check may succeed, and
    /// otherwise as a note.
    pub(crate) fn report(&self, question: &str) {
        if self.is_unfinished() {
            print_labeled_error("WARNING:", &self.message(question));
        } else {
            print_note(&self.message(question));
        }
    }
}

impl From<ClientError> for Unchecked {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::NotClustered => {
                Self::Unavailable("the server is no member of a cluster".to_owned())
            }
            ClientError::Api { status: 403, .. } => Self::Unavailable(error.to_string()),
            _ => Self::Unfinished(error.to_string()),
        }
    }
}

/// Lets a command continue after a check without a result.
pub(crate) trait OrReport<T> {
    /// Returns the result of the check, or `None` after [reporting](Unchecked::report) its error.
    fn or_report(self, question: &str) -> Option<T>;
}

impl<T, E: Into<Unchecked>> OrReport<T> for Result<T, E> {
    fn or_report(self, question: &str) -> Option<T> {
        self.map_err(|error| error.into().report(question)).ok()
    }
}
