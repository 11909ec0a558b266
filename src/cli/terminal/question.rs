//! Asks the user for a confirmation.

use std::io;

use tokio::sync::oneshot;

use super::output::print_stderr;
use super::progress_line::record_answer;
use crate::failure::Failure;

/// Prints `question`, and returns whether the user answers with yes.
pub(crate) async fn prompt_yes_no(question: &str) -> Result<bool, Failure> {
    print_stderr(&format!("{question} [y/N] "));

    // Read on a separate thread, so that the runtime can still handle Ctrl-C. The runtime would
    // wait for a thread of its blocking pool.
    let (sender, receiver) = oneshot::channel();
    let read = move || drop(sender.send(io::stdin().lines().next().transpose()));
    let to_failure = |error: io::Error| Failure::Refused(error.to_string());
    std::thread::Builder::new()
        .spawn(read)
        .map_err(to_failure)?;

    let answer = receiver.await.unwrap_or(Ok(None)).map_err(to_failure)?;
    let answer = answer.unwrap_or_default().trim().to_ascii_lowercase();
    record_answer();
    Ok(answer == "y" || answer == "yes")
}
