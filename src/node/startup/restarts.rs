//! Records in the data directory when a cluster node was restarted, and whether it was shut down
//! before.
//!
//! The file only serves the diagnosis. It is not synced, and a missing or damaged file counts as a
//! first start.

use std::path::{Path, PathBuf};

use keswick_base::clock::Timestamp;
use keswick_base::limits::SHUTDOWN_GRACE;
use keswick_base::tasks::task;
use keswick_wire::diagnosis::RestartHistory;

/// Name of the file with the history, in the data directory.
const FILE: &str = "restarts";

/// Maximum number of restarts that are remembered.
const RESTARTS_MAX: usize = 20;

/// The restart history of a running node.
pub(crate) struct RestartRecord {
    path: PathBuf,
    pub(crate) history: RestartHistory,
}

impl RestartRecord {
    /// Records that the node with the data directory `data` has started. Logs if its previous run
    /// had no shutdown.
    pub(crate) async fn record_start(data: &Path) -> Self {
        let path = data.join(FILE);
        let stored = tokio::fs::read(&path).await.unwrap_or_default();
        let history = match serde_json::from_slice(&stored) {
            Ok(history) => with_restart(history, Timestamp::now().seconds),
            // This is the first start, which is not a restart.
            Err(_) => RestartHistory::default(),
        };

        let record = Self { path, history };
        if record.history.crashed {
            tracing::warn!(
                "the previous run of this node ended without a shutdown: it was killed, failed or \
                 lost power"
            );
        }

        // Store this run as crashed, until a shutdown corrects that.
        record.write(true).await;
        record
    }

    /// Records that the node was shut down on request.
    pub(crate) async fn record_shutdown(&self) {
        self.write(false).await;
    }

    /// Stores the history. The next start reads `crashed` as the way in which this run has ended.
    async fn write(&self, crashed: bool) {
        let path = self.path.clone();
        let history = RestartHistory {
            crashed,
            ..self.history.clone()
        };

        let write =
            task::spawn_blocking(move || std::fs::write(path, serde_json::to_vec(&history)?));
        // Ignore errors: the storage reports a full or failing disk.
        let _ = tokio::time::timeout(SHUTDOWN_GRACE, write).await;
    }
}

/// Adds a restart at the Unix time `now` to `history`, and drops the restarts before the latest
/// [`RESTARTS_MAX`].
fn with_restart(mut history: RestartHistory, now: i64) -> RestartHistory {
    history.times.push(now);
    if !history.crashed {
        history.after_shutdown.push(now);
    }

    let excess = history.times.len().saturating_sub(RESTARTS_MAX);
    history.times.drain(..excess);
    history
        .after_shutdown
        .retain(|at| history.times.contains(at));
    history
}
