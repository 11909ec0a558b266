//! Searches the snapshot directory or bucket for files of a *predecessor*: an earlier cluster whose
//! keys this cluster lacks.
//!
//! If all nodes start without their data and without `cluster.id`, they form a new, empty cluster.
//! The files of the predecessor then reveal that keys were lost.

use std::collections::BTreeMap;
use std::io;

use keswick_state_machine::{RecordCounts, State};

use super::retention::scheduled_snapshot_time;
use super::storage::{InspectError, SnapshotStorage, inspect_in_parts};
use crate::root_key::seals::RecordSealer;
use crate::snapshot::restore::loss::lacks_keys_of;

/// Maximum number of other clusters whose latest file is read.
const OTHER_CLUSTERS_MAX: usize = 16;

/// The result of a search for a predecessor.
#[derive(Clone, Default)]
pub(super) struct PredecessorSearch {
    /// Path of the file whose content the cluster lacks, if there is one.
    pub(super) found: Option<String>,
    /// Names of the files that were compared.
    files: Vec<String>,
    /// Size of the cluster at that time.
    counts: RecordCounts,
}

impl PredecessorSearch {
    /// Searches again, unless the files and the size of `state` are unchanged. Blocks.
    pub(super) fn repeat(
        self,
        storage: &dyn SnapshotStorage,
        state: &State,
        seals: &RecordSealer,
    ) -> io::Result<Self> {
        let files = latest_of_other_clusters(storage, state)?;
        let counts = state.counts();
        if files == self.files && counts == self.counts {
            return Ok(self);
        }

        let mut found = None;
        for name in &files {
            let lacks_keys = |other: &State, _encryption: &_| lacks_keys_of(other, state, seals);
            // A large file is read in parts, with one result for each part.
            let lacks_keys_by_part = match inspect_in_parts(storage, name, state, seals, lacks_keys)
            {
                Ok(results) => results,
                // A file that the root keys don't open belongs to an unrelated cluster.
                Err(InspectError::NotOpened(_)) => continue,
                Err(InspectError::NotDelivered(error)) => return Err(error),
            };
            if lacks_keys_by_part.contains(&true) {
                found = Some(storage.path_of(name));
                break;
            }
        }
        Ok(Self {
            found,
            files,
            counts,
        })
    }
}

/// Returns the name of the latest file of each cluster but that of `state`, newest first.
fn latest_of_other_clusters(
    storage: &dyn SnapshotStorage,
    state: &State,
) -> io::Result<Vec<String>> {
    let mut latest = BTreeMap::<String, (i64, String)>::new();
    // A file is named `kes-CLUSTER_ID-TIME.snapshot`.
    for file in storage.list("kes-")? {
        if let Some(time) = scheduled_snapshot_time(&file.name)
            && let Some(cluster) = file.name.split('-').nth(1)
            && state
                .cluster_id()
                .is_some_and(|own_id| own_id.to_string() != cluster)
        {
            let (latest_time, latest_name) = latest.entry(cluster.to_owned()).or_default();
            if time > *latest_time {
                *latest_time = time;
                *latest_name = file.name;
            }
        }
    }

    let mut files = latest.into_values().collect::<Vec<_>>();
    files.sort_unstable();
    let newest = files.into_iter().rev().take(OTHER_CLUSTERS_MAX);
    Ok(newest.map(|(_, name)| name).collect())
}
