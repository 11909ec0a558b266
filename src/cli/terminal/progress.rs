//! Shows at a terminal that a long request is still in progress.

use std::io::{self, IsTerminal as _};
use std::pin::pin;
use std::time::Duration;

use keswick_base::text::duration::display_seconds;
use keswick_client::Client;
use tokio::time::{Instant, timeout};

use super::output::print_stderr;
use super::units::size;

/// Escape sequence that erases the current line of a terminal, and returns to its start.
pub(crate) const ERASE_LINE: &str = "\r\x1b[2K";

/// Time until the progress line appears, and between its updates.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// Awaits `request` of `client`. If standard error is a terminal, shows a line there with
/// `activity`, the elapsed time and the transferred bytes of a snapshot, and erases it at the end.
pub(crate) async fn with_progress<T>(
    activity: &str,
    client: &Client,
    request: impl Future<Output = T>,
) -> T {
    let transferred = || match client.snapshot_bytes() {
        0 => String::new(),
        bytes => format!(", {} transferred", size(bytes)),
    };
    with_progress_details(activity, transferred, request).await
}

/// Awaits `request` like [`with_progress`], and ends the progress line with the text from
/// `details`.
pub(crate) async fn with_progress_details<T>(
    activity: &str,
    details: impl Fn() -> String,
    request: impl Future<Output = T>,
) -> T {
    if !io::stderr().is_terminal() {
        return request.await;
    }

    let began = Instant::now();
    let mut request = pin!(request);
    let mut is_shown = false;
    loop {
        if let Ok(result) = timeout(UPDATE_INTERVAL, &mut request).await {
            if is_shown {
                print_stderr(ERASE_LINE);
            }
            return result;
        }

        let elapsed = display_seconds(began.elapsed().as_secs());
        print_stderr(&format!(
            "{ERASE_LINE}{activity} ... {elapsed}{}",
            details()
        ));
        is_shown = true;
    }
}
