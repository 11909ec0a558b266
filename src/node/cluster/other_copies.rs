//! Finds the copies of keys that repairs and scheduled snapshots have left on this node's disk.
//!
//! The erasure of deleted keys never removes these copies, because the operator may need them. The
//! node's status lists them instead.

use std::path::{Path, PathBuf};
use std::time::Duration;

use keswick_base::tasks::published::Published;
use keswick_base::tasks::task::spawn_blocking;
use keswick_raft::{OtherCopies, RaftHandle};
use keswick_state_machine::State;
use keswick_storage::copies_kept_by_repairs;
use keswick_wire::diagnosis::ScheduledSnapshots;
use tokio::time::sleep;

use crate::former_directory;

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
        if let Ok(mut copies) = spawn_blocking(move || find_repair_copies(&data, &name)).await {
            // Scheduled snapshots are intended copies. List them only if they may contain a deleted
            // key.
            if raft.local().with_state(State::may_have_deleted_keys)
                && let Some(snapshots) = &**scheduled.load()
                && (!snapshots.files.is_empty() || snapshots.files_are_unknown)
            {
                copies.paths.push(snapshots.directory.clone());
            }
            raft.old_records().set_other_copies(copies);
        }

        sleep(PAUSE).await;
    }
}

/// Returns the copies in and beside the data directory of node `name`. Blocks.
fn find_repair_copies(data: &Path, name: &str) -> OtherCopies {
    let data = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
    let mut inner_paths = match copies_kept_by_repairs(&data) {
        Ok(names) => names.iter().map(|name| data.join(name)).collect(),
        // A directory that can't be listed may contain copies.
        Err(_) => vec![data.join("before-recovery*"), data.join("quarantine")],
    };
    inner_paths.sort();

    let mut sibling_paths = former_directory::all(&data);
    sibling_paths.extend(former_directory::snapshots(&data, name));
    sibling_paths.sort();

    let paths = inner_paths.iter().chain(&sibling_paths);
    OtherCopies {
        paths: paths.map(|path| path.display().to_string()).collect(),
        inside_count: Some(inner_paths.len() as u64),
    }
}
