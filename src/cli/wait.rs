//! Repeats a check until it succeeds, for commands that wait for servers.

use std::cell::RefCell;
use std::time::Duration;

use keswick_base::text::duration::display_seconds;
use keswick_base::text::printable::escape_for_display;
use keswick_client::{Client, ClientError};
use tokio::time::{sleep, timeout};

use super::failure::{Failure, NO_PREFIX, OrFailure};
use super::terminal::progress::with_progress;
use crate::terminal::output::print_stderr;

/// Time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Time until a command first says why it waits, and between two such lines.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

/// Reason why a check did not succeed.
pub(crate) enum NotYet {
    /// A later check may succeed. The text describes the current state.
    Pending(String),
    /// The server is going through a normal step of its start. Like `Pending`, but with two texts,
    /// because the step must not read like an error until the wait has timed out.
    Starting {
        /// Text that is shown during the wait.
        progress: String,
        /// Text of the error after the wait.
        state: String,
    },
    /// Waiting won't help, for example because the client has no permission.
    Final(ClientError),
}

impl From<ClientError> for NotYet {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Connection {
                is_refused: true, ..
            } => Self::Starting {
                progress: "the server is not running yet".to_owned(),
                state: error.to_string(),
            },
            ClientError::Connection { .. } | ClientError::Api { status: 500.., .. } => {
                Self::Pending(error.to_string())
            }
            error => Self::Final(error),
        }
    }
}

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
    let mut last_state = "no response".to_owned();
    let progress_text = RefCell::new(last_state.clone());
    let checks = async {
        loop {
            let (progress, state) = match check().await {
                Ok(result) => return Ok(result),
                Err(NotYet::Final(error)) => return Err(error),
                Err(NotYet::Pending(state)) => (state.clone(), state),
                Err(NotYet::Starting { progress, state }) => (progress, state),
            };
            progress_text.replace(progress);
            last_state = state;
            sleep(CHECK_INTERVAL).await;
        }
    };

    let checks_with_reports = async {
        tokio::select! {
            result = checks => result,
            never = report_changes(activity, &progress_text) => match never {},
        }
    };

    let result = with_progress(activity, timeout(limit, checks_with_reports)).await;
    match result {
        Ok(result) => result.or_failure(NO_PREFIX),
        Err(_) => Err(Failure::Refused(format!(
            "timed out after {}: {last_state}",
            display_seconds(limit.as_secs()),
        ))),
    }
}

/// Prints `progress_text` every [`REPORT_INTERVAL`] if it has changed. Never completes.
async fn report_changes(activity: &str, progress_text: &RefCell<String>) -> ! {
    let mut last_reported = String::new();
    loop {
        sleep(REPORT_INTERVAL).await;
        let progress = progress_text.borrow().clone();
        if last_reported != progress {
            last_reported = progress;
            print_stderr(&format!(
                "{activity}: {}\n",
                escape_for_display(&last_reported)
            ));
        }
    }
}

/// Fails with the reason if the server `node` is running, but can't finish its start until
/// something outside it happens, such as operators entering the shares of its root key. Succeeds in
/// all other cases, even if the server doesn't respond.
pub(crate) async fn check_not_blocked(node: &Client) -> Result<(), NotYet> {
    // A survey is a server's diagnostic report; `false` leaves out the files of a support bundle.
    let surveys = node.survey_all(false).await;

    // A server that is still starting reports nothing about its cluster. Its reasons for not being
    // ready come with details if something blocks the start.
    let obstacle = surveys
        .into_iter()
        .flatten()
        .map(|survey| survey.server)
        .filter(|report| report.cluster.is_none())
        .flat_map(|report| report.not_ready)
        .find(|(_, details)| !details.is_empty());
    match obstacle {
        Some((_, details)) => Err(NotYet::Pending(details)),
        None => Ok(()),
    }
}
