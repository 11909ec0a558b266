//! Monitors the free space on this node's disk. A leader without space for changes transfers
//! leadership.

use std::sync::Arc;
use std::time::Duration;

use keswick_storage::DbError;
use tokio::time::Instant;

use crate::election::Elections;
use crate::election::leadership_transfer::{choose_transferee, transfer_leadership_to};

/// How often a node checks its free disk space.
const DISK_SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// Pause before a leader whose disk is nearly full tries again to transfer leadership.
const DISK_FULL_TRANSFER_PAUSE: Duration = Duration::from_secs(10);

/// Checks the free disk space periodically, until the storage is closed.
pub(crate) async fn monitor_disk_space(elections: Arc<Elections>) {
    let mut last_attempt: Option<Instant> = None;
    loop {
        let storage = elections.local.storage.clone();
        let measure = move || storage.measure_free_space();
        let jobs = elections.local.storage.blocking();
        match jobs.run("check free disk space", measure).await {
            Ok(()) => {}
            Err(DbError::Closed) => return,
            Err(error) => tracing::warn!(%error, "failed to check free disk space"),
        }

        let is_due = last_attempt.is_none_or(|time| time.elapsed() >= DISK_FULL_TRANSFER_PAUSE);
        if elections.local.is_disk_full() && is_due && elections.local.view().is_leader() {
            last_attempt = Some(Instant::now());
            yield_leadership(&elections).await;
        }

        tokio::time::sleep(DISK_SPACE_INTERVAL).await;
    }
}

/// Transfers leadership to a voter that is ready and has disk space, if there is one.
async fn yield_leadership(elections: &Elections) {
    let transferee = choose_transferee(elections, elections.local.view().voters()).await;
    let Some(transferee) = transferee else { return };

    tracing::warn!(
        "disk space low, transferring leadership to {}",
        transferee.member.name
    );
    transfer_leadership_to(elections, &transferee).await;
    // Re-enable heartbeats in case the transfer failed and this node is still the leader.
    elections.local.raft.runtime_config().heartbeat(true);
}
