//! Notices that a write to this node's disk hangs.
//!
//! openraft handles no message while it waits for the disk, so the other voters go on without this
//! node. It rejects what needs Raft at once, so that clients try another node.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::limits::HUNG_DISK_TIME;

use crate::error::ClusterError;
use crate::local_node::LocalNode;

/// How often [`log_hung_disk`] checks the disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl LocalNode {
    /// Returns whether a write to this node's disk has taken [`HUNG_DISK_TIME`] without ending.
    pub fn is_disk_hung(&self) -> bool {
        self.storage.pending_write_age() >= HUNG_DISK_TIME
    }

    /// Checks that this node's disk responds.
    ///
    /// # Errors
    ///
    /// [`ClusterError::DiskHung`] if it doesn't.
    pub fn check_disk(&self) -> Result<(), ClusterError> {
        if self.is_disk_hung() {
            Err(ClusterError::DiskHung(self.settings.name.clone()))
        } else {
            Ok(())
        }
    }
}

/// Logs when the disk stops responding, and when it responds again. Never returns.
pub(crate) async fn log_hung_disk(local: Arc<LocalNode>) {
    let path = local.storage.directory().display();
    let mut was_hung = false;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;

        let is_hung = local.is_disk_hung();
        match (was_hung, is_hung) {
            (false, true) => tracing::error!(
                %path,
                "the disk of the data directory is not responding; rejecting changes"
            ),
            (true, false) => {
                tracing::warn!(%path, "the disk is responding again; accepting changes");
            }
            _ => {}
        }
        was_hung = is_hung;
    }
}
