//! Keeps the rule that what a command asks at a terminal needs `--yes` without one.

use std::io::{self, BufRead as _, BufReader};

use keswick_base::os::system;
use tokio::sync::oneshot;

use super::output::{is_interactive_session, print_labeled_error, print_stderr};
use super::progress_line::{record_answer, write_stdout};
use crate::failure::Failure;

/// Succeeds if `has_yes` is set, or the user at a terminal agrees to `action`, such as
/// `remove key "k"`. `reason` is a clause that says why that needs a confirmation.
pub(crate) async fn confirm(action: &str, reason: &str, has_yes: bool) -> Result<(), Failure> {
    if has_yes {
        return Ok(());
    }

    // A pipeline in the foreground of a terminal can reach the user too.
    if !is_interactive_session() && system::foreground_terminal().is_none() {
        return Err(Failure::Refused(format!(
            "refusing to {action}: {reason}; if you are sure, add '--yes'"
        )));
    }
    if !prompt_yes_no(&format!("About to {action}, but {reason}. Continue?")).await? {
        return Err(Failure::Refused(format!("did not {action}")));
    }
    Ok(())
}

/// Like [`confirm`] without `--yes`, for what a script for MinIO KES can meet. Such a script
/// gets only a warning.
pub(crate) async fn confirm_if_typed(action: &str, reason: &str) -> Result<(), Failure> {
    if is_interactive_session() {
        return confirm(action, reason, /* has_yes */ false).await;
    }
    print_labeled_error("WARNING:", &format!("about to {action}, but {reason}"));
    Ok(())
}

/// Prints `question`, and returns whether the user answers with yes.
async fn prompt_yes_no(question: &str) -> Result<bool, Failure> {
    let prompt = format!("{question} [y/N] ");
    let to_failure = |error: io::Error| Failure::Refused(error.to_string());
    let terminal = system::foreground_terminal().filter(|_| !is_interactive_session());
    match &terminal {
        // Keep the progress line from overwriting the question.
        Some(terminal) => {
            write_stdout(terminal.try_clone().map_err(to_failure)?, prompt.as_bytes())
                .map_err(to_failure)?;
        }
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
