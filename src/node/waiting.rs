//! Lets a starting node wait for what it depends on, so that the order in which machines start
//! doesn't matter.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::tasks::backoff::with_jitter;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_keystore::KeyStore;
use keswick_keystore::connecting::ConnectingKeyStore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::error::NodeError;

/// Pause between two attempts to use something that is unavailable.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How often a node logs again that it is still waiting.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

/// Duration of a step of the start after which the node logs what it is waiting for.
const NOTICE_DELAY: Duration = Duration::from_secs(10);

/// Logs why a node is waiting: the first error, and then one error in each `REMINDER_INTERVAL`.
#[derive(Default)]
pub(crate) struct WaitLog {
    logged_at: Option<Instant>,
}

impl WaitLog {
    /// Logs `error` and what the node does about it, unless an error was logged recently.
    pub(crate) fn record(&mut self, error: &NodeError, consequence: &str) {
        if self
            .logged_at
            .is_none_or(|at| at.elapsed() >= REMINDER_INTERVAL)
        {
            tracing::error!("{error}; {consequence}");
            self.logged_at = Some(Instant::now());
        }
    }
}

/// Text for the log of a node that can't finish its start.
pub(crate) const NODE_WAITS: &str = "the node waits, and serves nothing until then";

/// Logs what the start is waiting for, unless this value is dropped within [`NOTICE_DELAY`]. It has
/// its own task, because the starting thread may be blocked.
pub(crate) struct SlowStepNotice(JoinHandle<()>);

impl SlowStepNotice {
    pub(crate) fn new(awaited: impl Into<String>) -> Self {
        let awaited = awaited.into();
        Self(task::spawn(async move {
            sleep(NOTICE_DELAY).await;
            tracing::warn!("the start has been waiting {NOTICE_DELAY:?} for {awaited}");
        }))
    }

    pub(crate) fn for_data_directory(path: &Path) -> Self {
        Self::new(format!("the data directory '{}'", path.display()))
    }
}

impl Drop for SlowStepNotice {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Repeats `attempt` for as long as it fails with a transient error, and passes each of these
/// errors to `on_wait`.
///
/// # Errors
///
/// The first error that is not transient.
pub(crate) async fn retry_while_unavailable<T>(
    attempt: impl AsyncFn() -> Result<T, NodeError>,
    on_wait: impl Fn(&NodeError),
) -> Result<T, NodeError> {
    let mut log = WaitLog::default();
    loop {
        match attempt().await {
            Err(error) if error.is_transient() => {
                log.record(&error, NODE_WAITS);
                on_wait(&error);
            }
            result => return result,
        }
        sleep(with_jitter(RETRY_PAUSE, 0.5)).await;
    }
}

/// Returns a keystore that rejects all calls until `connect` has succeeded, and then forwards them
/// to `store`. `error` is the result of the first attempt.
///
/// A task repeats `connect` after any error, until the returned keystore is dropped. Even an error
/// that is not transient doesn't stop the node, because it is running by then, and may be needed
/// for other work.
pub(crate) fn connect_in_background<F>(
    store: Arc<dyn KeyStore>,
    mut error: NodeError,
    connect: impl Fn() -> F + Send + 'static,
) -> Arc<dyn KeyStore>
where
    F: Future<Output = Result<(), NodeError>> + Send,
{
    // The keystore rejects calls with this text for as long as it is `Some`.
    let problem = Published::new(Some(error.to_string()));
    let store = Arc::new(ConnectingKeyStore::new(store, problem.clone()));
    let weak_store = Arc::downgrade(&store);

    // Dropping the handle detaches the task.
    drop(task::spawn(async move {
        let mut log = WaitLog::default();
        loop {
            log.record(
                &error,
                "the node starts without this keystore, and will retry",
            );
            sleep(with_jitter(RETRY_PAUSE, 0.5)).await;
            if weak_store.strong_count() == 0 {
                return;
            }

            let Err(next_error) = connect().await else {
                problem.publish(None);
                return tracing::info!("the keystore is available now");
            };
            problem.publish(Some(next_error.to_string()));
            error = next_error;
        }
    }));

    store
}
