//! Checks after a restore whether the nodes' snapshot locations already have files with the
//! restored cluster's ID. Newer files may have keys that the cluster lacks, or come from a cluster
//! that is still running.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use keswick_base::clock::Timestamp;
use keswick_base::limits::CLOCK_DIFFERENCE_MAX;
use keswick_client::Client;
use keswick_cluster::scheduled_snapshot_time;
use keswick_diagnosis::Observations;
use keswick_wire::cluster::RestoreSummary;

use keswick_client::unchecked::Notice;

/// How long the nodes may take to list the files of the restored cluster.
const LISTING_TIMEOUT: Duration = Duration::from_secs(5);

/// Time in which a node notices that it has a cluster, and reports its snapshot schedule.
const SCHEDULE_START_TIME: Duration = Duration::from_millis(1500);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Advice for a restore that is only a rehearsal. The restored cluster has the ID of the original
/// one, so both would treat the files in a shared snapshot location as their own.
const REHEARSAL_ADVICE: &str = "If the original cluster is still running, stop this one now, \
                                because its snapshots displace the real ones; see 'Rehearse a \
                                restore' in operate/restore.md";

/// Warning after a restore without keys. The keys may be in an external keystore that is missing
/// from the configuration. Clients would then find no keys, and create different ones with the same
/// names.
const NO_KEYS_WARNING: &str = "no keys were restored, so keep all clients stopped. If the snapshot \
                               is older than the keys, merge a newer one. If they are in an \
                               external keystore that these nodes do not use, add the section \
                               `keystore` on every node, and restore again with empty data \
                               directories";

/// The files that the nodes had before the restore.
struct EarlierFiles {
    /// The newest file on any node, or `None` if there are no files.
    newest: Option<EarlierFile>,
    /// Whether all members have listed their files.
    is_complete: bool,
}

/// A snapshot file on one node. Files sort by their time.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct EarlierFile {
    /// Unix time of the snapshot.
    time: i64,
    path: String,
    node: String,
}

/// Warns if the restore that `summary` describes has brought back no keys, unless the cluster
/// reports that its keys are in an external keystore.
pub async fn warn_of_missing_keys(client: &Client, summary: &RestoreSummary, notify: fn(Notice)) {
    if summary.keys == 0
        && !client
            .cluster_status()
            .await
            .is_ok_and(|status| status.keys_elsewhere)
    {
        notify(Notice::Warning(NO_KEYS_WARNING.to_owned()));
    }
}

/// Reports what the operator must know about other snapshots. The restore of `path` has started at
/// `start`. If `path` is a URL, `modified` is the Unix time of its object.
pub async fn report_other_snapshots(
    client: &Client,
    path: &Path,
    modified: Option<i64>,
    start: Instant,
    notify: fn(Notice),
) {
    warn_if_named_in_future(path, notify);

    let deadline = Instant::now() + LISTING_TIMEOUT;
    let mut files = earlier_files(client, start).await;
    while !files.is_complete && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        files = earlier_files(client, start).await;
    }
    if !files.is_complete {
        let warning = "it is unknown whether the nodes have newer snapshots of this cluster; check \
                       'kes cluster snapshot ls'";
        notify(Notice::Warning(warning.to_owned()));
    }

    let Some(EarlierFile {
        time,
        path: file,
        node,
    }) = files.newest
    else {
        return;
    };
    if time_of(path, modified).is_some_and(|restored_time| time > restored_time) {
        notify(Notice::Warning(format!(
            "{node} has a newer snapshot of this cluster: {file}. 'kes cluster snapshot merge' \
                 adds its keys. {REHEARSAL_ADVICE}"
        )));
    } else {
        notify(Notice::Caution(format!(
            "{node} writes its snapshots beside those of the original cluster, whose latest is \
             {file}. That is right if the original cluster is lost. {REHEARSAL_ADVICE}"
        )));
    }
}

/// Warns if the name of the scheduled snapshot at `path` has a time in the future. Such a file
/// looks like the newest one, even if other files were written after it.
pub fn warn_if_named_in_future(path: &Path, notify: fn(Notice)) {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let now = Timestamp::now().seconds;
    let limit = now.saturating_add_unsigned(CLOCK_DIFFERENCE_MAX.as_secs());

    if let Some(time) = scheduled_snapshot_time(&name).filter(|time| *time > limit) {
        notify(Notice::Warning(format!(
            "this snapshot is named after {}, but this machine's clock shows {}. If that clock is \
             right, files with earlier names may be newer, and have more keys: compare them with \
             'kes cluster snapshot show', and add their keys with 'kes cluster snapshot merge'",
            Timestamp::from_seconds(time),
            Timestamp::from_seconds(now)
        )));
    }
}

/// Returns the Unix time of the restored snapshot, or `None` if it came from a pipe.
///
/// Prefers the time in the name. Otherwise uses the time when the object (`modified`) or the file
/// was last modified, which may be too late if it is a copy.
fn time_of(path: &Path, modified: Option<i64>) -> Option<i64> {
    let file_time = || {
        let file = path.metadata().ok().filter(std::fs::Metadata::is_file)?;
        Some(Timestamp::from(file.modified().ok()?).seconds)
    };
    scheduled_snapshot_time(&path.file_name()?.to_string_lossy())
        .or(modified)
        .or_else(file_time)
}

/// Queries all nodes for the snapshot files that they had before the restore began at `start`.
async fn earlier_files(client: &Client, start: Instant) -> EarlierFiles {
    // `false` leaves out the files of a support bundle. `Observations` takes each survey with the
    // address of its server, which is not needed here.
    let responses = client
        .survey_all(false)
        .await
        .into_iter()
        .flatten()
        .map(|survey| (String::new(), Ok(survey)))
        .collect::<Vec<_>>();
    let observations = Observations::new(&responses, Timestamp::now().seconds);

    let mut files = EarlierFiles {
        newest: None,
        is_complete: observations.silent_members().is_empty(),
    };
    let mut cluster_ids = BTreeSet::new();
    for (node, report) in &observations.nodes {
        let Some((node_time, facts)) = report.time.zip(report.cluster.as_ref()) else {
            files.is_complete = false;
            continue;
        };
        cluster_ids.insert(&facts.cluster_id);

        // A node without a snapshot schedule has no files to list. For a moment after the bootstrap
        // of its cluster, a node with a schedule looks the same.
        let Some(schedule) = &facts.snapshots else {
            files.is_complete &= start.elapsed() > SCHEDULE_START_TIME;
            continue;
        };
        // For a moment after the restore, a node still lists the files of its former cluster ID.
        if schedule.files_are_unknown || schedule.cluster_id.as_ref() != Some(&facts.cluster_id) {
            files.is_complete = false;
            continue;
        }

        // Leave out the files that the restored cluster may have written itself. Their times come
        // from the node's clock, so convert `start` to that clock, rounding down.
        let start_on_node = node_time.saturating_sub_unsigned(start.elapsed().as_secs() + 1);
        // The files are sorted newest first.
        let newest = schedule
            .files
            .iter()
            .find(|file| file.time < start_on_node)
            .map(|file| {
                let path = Path::new(&schedule.directory).join(&file.name);
                EarlierFile {
                    time: file.time,
                    path: path.display().to_string(),
                    node: (*node).to_string(),
                }
            });
        // `None` is less than any file.
        files.newest = files.newest.max(newest);
    }

    // If the nodes disagree on the cluster ID, some have listed the files of another cluster.
    files.is_complete &= cluster_ids.len() == 1;
    files
}
