//! Asks the user for a confirmation.

use std::io::{self, BufRead as _, BufReader, Write as _};

use keswick_base::os::system;
use tokio::sync::oneshot;

use super::output::{is_interactive_session, print_stderr};
use super::progress_line::record_answer;
use crate::failure::Failure;

/// Returns whether [`prompt_yes_no`] can reach a user: in an interactive session, or in a pipeline
/// that runs in the foreground of a terminal.
pub(crate) fn can_ask() -> bool {
    is_interactive_session() || system::foreground_terminal().is_some()
}

/// Fails with the `reason` for a confirmation, unless `--yes` or a user can give it. `context` is
/// the start of the error message.
pub(crate) fn require_confirmation(
    reason: &str,
    has_yes: bool,
    context: &str,
) -> Result<(), Failure> {
    if has_yes || can_ask() {
        return Ok(());
    }
    Err(Failure::Refused(format!(
        "{context}{reason}; if you are sure, add '--yes'"
    )))
}

/// Prints `question`, and returns whether the user answers with yes.
pub(crate) async fn prompt_yes_no(question: &str) -> Result<bool, Failure> {
    let prompt = format!("{question} [y/N] ");
    let to_failure = |error: io::Error| Failure::Refused(error.to_string());
    let mut terminal = system::foreground_terminal().filter(|_| !is_interactive_session());
    match &mut terminal {
        Some(terminal) => terminal.write_all(prompt.as_bytes()).map_err(to_failure)?,
        None => print_stderr(&prompt),
    }

    // Read on a separate thread, so that the runtime can still handle Ctrl-C. The runtime would
    // wait for a thread of its blocking pool.
    let (sender, receiver) = oneshot::channel();
    let read = move || {
        let line = match terminal {
            Some(terminal) => BufReader::new(terminal).lines().next(),
            None => io::stdin().lines().next(),
        };
        drop(sender.send(line.transpose()));
    };
    std::thread::Builder::new()
        .spawn(read)
        .map_err(to_failure)?;

    let answer = receiver.await.unwrap_or(Ok(None)).map_err(to_failure)?;
    let answer = answer.unwrap_or_default().trim().to_ascii_lowercase();
    record_answer();
    Ok(answer == "y" || answer == "yes")
}
