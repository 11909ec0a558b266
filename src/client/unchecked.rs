//! Describes a check that has no complete result. A command never leaves out a check silently,
//! because the user would take the missing warning for a passed check.

use std::time::Duration;

use crate::ClientError;

/// A message for the user that must appear even if the command fails later.
#[derive(Clone, PartialEq)]
pub enum Notice {
    /// The user should act on the message.
    Warning(String),
    /// The user must not overlook the message, although nothing is wrong yet.
    Caution(String),
    /// The message only informs.
    Note(String),
    /// The command has changed something. The text is part of its output, and ends with a line
    /// break.
    Change(String),
}

/// Why a check has no complete result.
#[derive(Debug, thiserror::Error)]
pub enum Unchecked {
    /// This identity or server can never run the check.
    #[error("{0}")]
    Unavailable(String),
    /// The check has failed, or run out of time.
    #[error("{0}")]
    Unfinished(String),
}

impl Unchecked {
    /// Returns the reason for a check that has taken longer than `limit`.
    pub fn timed_out(limit: Duration) -> Self {
        Self::Unfinished(format!("the check ran out of time after {limit:?}"))
    }

    /// Returns whether a repeated check may succeed.
    pub fn is_unfinished(&self) -> bool {
        matches!(self, Self::Unfinished(_))
    }

    /// Returns the sentence about a check whose `question` starts with a word such as "whether".
    pub fn message(&self, question: &str) -> String {
        format!("could not check {question}: {self}")
    }

    /// Returns the [message](Self::message): as a warning if a repeated check may succeed, and
    /// otherwise as a note.
    pub fn notice(&self, question: &str) -> Notice {
        if self.is_unfinished() {
            Notice::Warning(self.message(question))
        } else {
            Notice::Note(self.message(question))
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
