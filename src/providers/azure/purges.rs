//! Purges secrets in the background if their deletion takes longer than a request can wait.
//!
//! Until a key is purged, anyone with the Azure permission can recover it. Only deleted secrets are
//! purged, so a key that is recreated in the meantime is safe.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::name::{KeyName, is_metadata_entry};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::api::{Api, STORE};
use super::remove::PurgeOutcome;

/// How long to keep trying to purge an Azure key in the background. Attempts are
/// `AZURE_PURGE_PAUSE` apart.
const AZURE_PURGE_TIME_MAX: Duration = Duration::from_secs(10 * 60);

/// Maximum number of concurrent background purges.
const AZURE_PURGES_MAX: usize = 1000;

/// The background purge tasks. They are aborted on drop.
pub(super) struct Purges {
    pause: Duration,
    tasks: Mutex<JoinSet<()>>,
}

/// Guard that starts a background purge when it is dropped, so that a cancelled deletion is
/// completed too.
pub(super) struct PendingPurge<'a> {
    purges: &'a Purges,
    api: &'a Arc<Api>,
    name: KeyName<'a>,
    /// Whether the secret may be deleted and still has to be purged.
    pub(super) is_needed: bool,
}

impl Drop for PendingPurge<'_> {
    fn drop(&mut self) {
        if self.is_needed {
            self.purges.add(Arc::clone(self.api), self.name);
        }
    }
}

impl Purges {
    /// Creates an empty task set. `pause` is the delay before each purge attempt.
    pub(super) fn new(pause: Duration) -> Self {
        let tasks = Mutex::default();
        Self { pause, tasks }
    }

    /// Returns a guard for a deletion of the secret `name` that is about to begin.
    pub(super) fn pending<'a>(&'a self, api: &'a Arc<Api>, name: KeyName<'a>) -> PendingPurge<'a> {
        PendingPurge {
            purges: self,
            api,
            name,
            is_needed: true,
        }
    }

    /// Starts purging the deleted secret `name` in the background.
    fn add(&self, api: Arc<Api>, name: KeyName<'_>) {
        // There is no runtime if a deletion is cancelled because the process ends.
        let Ok(runtime) = Handle::try_current() else {
            return;
        };

        let mut tasks = self.tasks.lock();
        // Remove the finished tasks.
        while tasks.try_join_next().is_some() {}
        if tasks.len() >= AZURE_PURGES_MAX {
            return warn_not_purged(name.as_str(), &"too many purges in progress");
        }

        let name = name.as_str().to_owned();
        let pause = self.pause;
        tasks.spawn_on(async move { purge(&api, &name, pause).await }, &runtime);
    }

    /// Aborts the remaining purges and logs a warning if there are any.
    pub(super) fn abort_remaining(&self) {
        let mut tasks = self.tasks.lock();
        // Remove the finished tasks.
        while tasks.try_join_next().is_some() {}
        if !tasks.is_empty() {
            tracing::warn!(
                store = STORE,
                keys = tasks.len(),
                "deleted keys are not purged yet, and can be recovered in Azure until their \
                 retention period ends; purge the deleted secrets there"
            );
        }

        tasks.abort_all();
    }
}

async fn purge(api: &Api, name: &str, pause: Duration) {
    let deadline = Instant::now() + AZURE_PURGE_TIME_MAX;
    loop {
        sleep(pause).await;
        let is_past_deadline = Instant::now() >= deadline;
        match api.purge(name).await {
            Ok(PurgeOutcome::Done | PurgeOutcome::Absent) => return,
            Ok(PurgeOutcome::BeingDeleted) if is_past_deadline => {
                return warn_not_purged(name, &"Azure is still deleting the secret");
            }
            Ok(PurgeOutcome::BeingDeleted) => {}
            Err(error) if error.is_transient() && !is_past_deadline => {}
            Err(error) => return warn_not_purged(name, &error),
        }
    }
}

fn warn_not_purged(key: &str, reason: &dyn std::fmt::Display) {
    // A metadata entry has no secret content, so it may stay recoverable.
    if is_metadata_entry(key) {
        return;
    }

    tracing::warn!(
        store = STORE,
        key,
        %reason,
        "key deleted but not purged: recoverable in Azure until its retention period ends; purge \
         the deleted secret there"
    );
}
