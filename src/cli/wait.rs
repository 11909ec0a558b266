//! Waits for servers, and tells the user why.

use std::time::Duration;

use keswick_base::text::printable::escape_for_display;
use keswick_client::Progress;
use keswick_client::wait::{self, NotYet};
use tokio::time::sleep;

use super::failure::Failure;
use super::terminal::progress::with_progress;
use crate::terminal::output::print_stderr;

/// Time until a command first says why it waits, and between two such lines.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

/// Shows a progress line, and prints the pending state of a wait whenever it has changed.
pub(crate) const WAIT_DISPLAY: Progress =
    Progress(|activity, state| Box::pin(with_progress(activity, report_changes(activity, state))));

/// Repeats `check` until it succeeds, and returns its result. Prints `activity` and the pending
/// state on standard error whenever that state has changed.
///
/// # Errors
///
/// Fails with a final error of `check`, or with the last pending state when the time `limit` is
/// reached.
pub(crate) async fn wait_until<T>(
    activity: &str,
    limit: Duration,
    check: impl AsyncFn() -> Result<T, NotYet>,
) -> Result<T, Failure> {
    Ok(wait::wait_until(activity, limit, WAIT_DISPLAY, check).await?)
}

/// Prints `progress_text` every [`REPORT_INTERVAL`] if it has changed. Never completes.
async fn report_changes(activity: &str, progress_text: &dyn Fn() -> String) -> ! {
    let mut last_reported = String::new();
    loop {
        sleep(REPORT_INTERVAL).await;
        let progress = progress_text();
        if last_reported != progress {
            last_reported = progress;
            print_stderr(&format!(
                "{activity}: {}\n",
                escape_for_display(&last_reported)
            ));
        }
    }
}
