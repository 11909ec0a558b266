//! Finds out whether data that this node held earlier has keys that the cluster lacks.
//!
//! After a [takeover](keswick_state_machine::Sites), a node of the lost site runs
//! `kes cluster site rejoin`, which saves its [former data](keswick_wire::diagnosis::FormerData) as
//! a snapshot beside the data directory. A background task compares these snapshots with the
//! cluster, and publishes the result for the diagnosis.
//!
//! Both sites may write their scheduled snapshots to the same place, so the newest one may have
//! keys of the lost site. It is therefore compared too, until the operator has merged those keys
//! into the cluster. This can't be left to the snapshot scheduler, which compares only when it
//! writes the next snapshot.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use keswick_base::tasks::published::Published;
use keswick_base::tasks::task::spawn_blocking;
use keswick_cluster::{RecordSealer, SnapshotSchedule, compare_former_snapshot};
use keswick_raft::RaftHandle;
use keswick_state_machine::State;
use keswick_storage::DataDir;
use keswick_wire::diagnosis::{FormerData, FormerSnapshot, ScheduledSnapshots};
use tokio::time::{Instant, sleep};

use crate::former_directory;

/// Pause between two searches for former data.
const PAUSE: Duration = Duration::from_secs(1);

/// A pause lasts at least this many times as long as the preceding comparison. This bounds the load
/// in a large cluster that keeps changing.
const PAUSE_FACTOR: u32 = 10;

/// Keeps `former_data` up to date for the node with the data directory `data`. Returns at once if
/// the node has no site. `snapshot_schedule` is `None` if scheduled snapshots are off.
/// `snapshot_listing` is `None` until the scheduler has first tried to list its snapshots.
pub(super) async fn watch(
    raft: RaftHandle,
    sealer: Arc<RecordSealer>,
    data: PathBuf,
    snapshot_schedule: Published<Option<SnapshotSchedule>>,
    snapshot_listing: Published<Option<ScheduledSnapshots>>,
    former_data: Published<FormerData>,
) {
    let local = raft.local();
    if local.settings().site.is_empty() {
        return;
    }

    loop {
        let started_at = Instant::now();
        let applied = local.applied_index();
        let state = local.state();
        let previous = former_data.load_full();

        // Until the scheduled snapshots are listed, the result may lack the newest one. Readers of
        // the result learn that from `awaits_listing`.
        let listing = snapshot_listing.load_full();
        let awaits_listing = listing.is_none() && snapshot_schedule.load().is_some();
        let newest = match &*listing {
            Some(snapshots) if state.awaits_merge() => newest_file(snapshots),
            _ => None,
        };

        // Without a cluster ID, this node has no cluster state to compare with yet.
        if state.cluster_id().is_some() {
            let name = local.settings().name.clone();
            let data = data.clone();
            let sealer = Arc::clone(&sealer);
            let comparison = spawn_blocking(move || {
                inspect(&data, &name, newest, applied, &state, &sealer, &previous)
            });

            if let Ok(result) = comparison.await {
                former_data.publish(FormerData {
                    awaits_listing,
                    ..result
                });
            }
        }

        sleep(PAUSE.max(started_at.elapsed() * PAUSE_FACTOR)).await;
    }
}

/// Returns the path of the newest scheduled snapshot, or `None` if there is none yet.
fn newest_file(snapshots: &ScheduledSnapshots) -> Option<PathBuf> {
    let newest = snapshots.files.first()?;
    Some(Path::new(&snapshots.directory).join(&newest.name))
}

/// Looks for the former data of the node `name`. Reuses the `previous` results that still hold.
/// `applied` is the index of the last log entry in `state`. Blocks.
fn inspect(
    data: &Path,
    name: &str,
    newest_scheduled: Option<PathBuf>,
    applied: u64,
    state: &State,
    sealer: &RecordSealer,
    previous: &FormerData,
) -> FormerData {
    let files = former_directory::snapshots(data, name);
    // A data directory that was moved aside counts as saved if the snapshot for its node ID exists.
    let is_saved = |directory: &Path| {
        DataDir::node_id_in(directory)
            .is_some_and(|id| files.contains(&former_directory::snapshot_path(data, name, id)))
    };
    let unsaved_directories = former_directory::with_data(data)
        .into_iter()
        .filter(|directory| !is_saved(directory));

    let compare = |file: &PathBuf| {
        let is_cluster_unchanged = previous.applied == applied;
        let reusable = previous.snapshots.iter().find(|result| {
            is_cluster_unchanged && result.error.is_none() && Path::new(&result.file) == file
        });
        reusable
            .cloned()
            .unwrap_or_else(|| compare_former_snapshot(file, state, sealer))
    };

    // Skip a scheduled snapshot in a bucket, which is not a local file.
    let local_scheduled = newest_scheduled.filter(|file| file.is_file());
    // Report only its missing keys and errors. If this site has written the snapshot, every
    // ordinary change since then would show up as a conflict or a difference.
    let scheduled = local_scheduled.map(|file| FormerSnapshot {
        conflicts: 0,
        differences: Vec::new(),
        ..compare(&file)
    });

    FormerData {
        applied,
        unsaved: unsaved_directories
            .map(|directory| directory.display().to_string())
            .collect(),
        snapshots: files.iter().map(compare).chain(scheduled).collect(),
        ..FormerData::default()
    }
}
