//! Repeats a check until it succeeds, for commands that wait for servers.

use std::cell::RefCell;
use std::time::Duration;

use keswick_base::text::duration::display_seconds;
use tokio::time::{sleep, timeout};

use crate::{Client, ClientError, Progress};

/// Time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Reason why a check did not succeed.
pub enum NotYet {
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

/// Why a wait has failed.
#[derive(Debug, thiserror::Error)]
pub enum WaitError {
    /// The check has returned [`NotYet::Final`].
    #[error(transparent)]
    Final(ClientError),
    /// The time limit was reached.
    #[error("timed out after {}: {state}", display_seconds(limit.as_secs()))]
    TimedOut {
        /// The time limit.
        limit: Duration,
        /// The last pending state.
        state: String,
    },
}

/// Repeats `check` until it succeeds, and returns its result. The pending state is passed to
/// `display` as the details of `activity`.
///
/// # Errors
///
/// Fails with a final error of `check`, or with the last pending state when the time `limit` is
/// reached.
pub async fn wait_until<T>(
    activity: &str,
    limit: Duration,
    display: Progress,
    check: impl AsyncFn() -> Result<T, NotYet>,
) -> Result<T, WaitError> {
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

    let details = || progress_text.borrow().clone();
    let result = display
        .during(activity, details, timeout(limit, checks))
        .await;
    match result {
        Ok(result) => result.map_err(WaitError::Final),
        Err(_) => Err(WaitError::TimedOut {
            limit,
            state: last_state,
        }),
    }
}

/// Fails with the reason if the server `node` is running, but can't finish its start until
/// something outside it happens, such as operators entering the shares of its root key. Succeeds in
/// all other cases, even if the server doesn't respond.
pub async fn check_not_blocked(node: &Client) -> Result<(), NotYet> {
    // `false` leaves out the files of a support bundle.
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
