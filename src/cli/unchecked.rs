//! Prints the notices of checks, such as why a check has no complete result.

use keswick_client::unchecked::{Notice, Unchecked};

use crate::terminal::output::{Output, print_labeled_error, print_note};

pub(crate) fn print_notice(notice: Notice) {
    match notice {
        Notice::Warning(text) => print_labeled_error("WARNING:", &text),
        Notice::Note(text) => print_note(&text),
        Notice::Caution(text) => print_labeled_error("NOTE:", &text),
        Notice::Change(text) => {
            // Ignore the error: the command's final output fails too, and reports it.
            let _ = Output::detect().print(&text);
        }
    }
}

/// Lets a command continue after a check without a result.
pub(crate) trait OrReport<T> {
    /// Returns the result of the check, or `None` after printing its [notice](Unchecked::notice).
    fn or_report(self, question: &str) -> Option<T>;
}

impl<T, E: Into<Unchecked>> OrReport<T> for Result<T, E> {
    fn or_report(self, question: &str) -> Option<T> {
        self.map_err(|error| print_notice(error.into().notice(question)))
            .ok()
    }
}
