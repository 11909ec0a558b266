//! Finds the copies of keys that repairs and scheduled snapshots have left on this node's disk.
//!
//! An erasure never deletes them, because the operator may need them. The status names them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use keswick_base::tasks::published::Published;
use keswick_base::tasks::task::spawn_blocking;
use keswick_raft::{OtherCopies, RaftHandle};
use keswick_state_machine::State;
use keswick_storage::copies_kept_by_repairs;
use keswick_wire::diagnosis::ScheduledSnapshots;
use tokio::time::sleep;

use crate::startup::former_directory;

/// Pause between two searches.
const PAUSE: Duration = Duration::from_secs(1);

/// Keeps the list of copies up to date for the node with the data directory `data`. Never returns.
pub(super) async fn watch(
    raft: RaftHandle,
    data: PathBuf,
    scheduled: Published<Option<ScheduledSnapshots>>,
) {
    loop {
        let data = data.clone();
        let name = raft.local().settings().name.clone();
        if let Ok(mut found) = spawn_blocking(move || left_by_repairs(&data, &name)).await {
            // Scheduled snapshots are wanted, so they need no mention until a key is gone.
            if raft.local().with_state(State::may_have_deleted_keys) {
                found
                    .paths
                    .extend(Option::as_ref(&scheduled.load()).map(|own| own.directory.clone()));
            }
            raft.old_records().set_other_copies(found);
        }

        sleep(PAUSE).await;
    }
}

/// Returns the copies in and beside the data directory of node `name`. Blocks.
fn left_by_repairs(data: &Path, name: &str) -> OtherCopies {
    let data = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
    let mut inside = match copies_kept_by_repairs(&data) {
        Ok(names) => names.iter().map(|name| data.join(name)).collect(),
        // A directory that can't be listed may contain copies.
        Err(_) => vec![data.join("before-recovery*"), data.join("quarantine")],
    };
    inside.sort();

    let mut beside = former_directory::all(&data);
    beside.extend(former_directory::snapshots(&data, name));
    beside.sort();

    let paths = inside.iter().chain(&beside);
    OtherCopies {
        paths: paths.map(|path| path.display().to_string()).collect(),
        inside_count: Some(inside.len() as u64),
    }
}
