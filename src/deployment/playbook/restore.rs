//! The steps of `restore.yml`, the Ansible playbook that restores a snapshot into new nodes.
//!
//! `kes init --snapshot` records the snapshot's path and digest in the deployment directory, as a
//! [`PlannedRestore`]. The playbook calls [`describe`] before it changes any host, and [`run`] once
//! the nodes are started. It may be repeated after an interruption.

use std::io;
use std::path::Path;
use std::time::Instant;

use keswick_backup_folder::digest::DigestReader;
use keswick_backup_folder::names;
use keswick_client::{Client, ClientError};
use keswick_wire::cluster::{ClusterHealth, ClusterStatus, RestoreSummary};

use super::steps::Steps;
use crate::DeploymentError;
use crate::directory::deployed::{Deployed, PlannedRestore};
use crate::directory::refused;
use crate::directory::running_cluster::RunningCluster;
use crate::restore::restored::{report_other_snapshots, warn_of_missing_keys};
use keswick_client::unchecked::Notice;

const HAS_CHANGED: &str = "the file has changed since 'kes init' checked it";

fn read_planned_restore(directory: &Path) -> Result<PlannedRestore, DeploymentError> {
    Deployed::read(directory)?.restore.ok_or_else(|| {
        refused(
            "the directory names no snapshot; write a new one with 'kes init --from KEPT \
             --snapshot PATH'",
        )
    })
}

/// Checks the snapshot before any host is changed. Returns what to show after the restore.
pub fn describe(directory: &Path) -> Result<String, DeploymentError> {
    let planned = read_planned_restore(directory)?;
    let file = planned.file.display();
    // Skip this check if an earlier run has begun the restore, which may be complete already. If
    // the file is uploaded again, `upload` checks its digest.
    if !planned.is_begun && DigestReader::open(&planned.file)?.finish()? != planned.sha256 {
        return Err(refused(&format!("{file}: {HAS_CHANGED}")));
    }

    // These commands set the named admins and the essential keys again, which a snapshot lacks.
    let commands = names::commands_after_restore(&planned.file);
    Ok(format!(
        "The cluster was restored from '{file}'.\n{commands}"
    ))
}

/// Restores the snapshot, unless an earlier run has. Returns a line about the restore, or an empty
/// string if none was needed. The caller must then run [`Steps::complete`].
pub async fn run(steps: &Steps<'_>, notify: fn(Notice)) -> Result<String, DeploymentError> {
    let directory = steps.nodes.directory;
    let planned = read_planned_restore(directory)?;

    // A cluster that is still `Restoring` after an interrupted run needs no wait.
    let reason_to_wait = |status: &ClusterStatus| {
        let is_ready = status.health == ClusterHealth::Restoring
            || (status.has_quorum() && !status.cluster_id.is_empty());
        (!is_ready).then(|| "there is no quorum, or no cluster ID yet".to_owned())
    };
    let RunningCluster { client, status, .. } = steps.await_cluster(reason_to_wait).await?;

    let is_restoring = status.health == ClusterHealth::Restoring;
    let has_data = status.keys + status.policies > 0;
    if !is_restoring && has_data {
        // A restore gives the cluster the ID in the snapshot. If the cluster has that ID, the data
        // comes from an earlier run, and only the last step is left.
        let was_restored_earlier = planned.is_begun && status.cluster_id == planned.cluster_id;
        if was_restored_earlier {
            return Ok(String::new());
        }
        return Err(DeploymentError::Refused(
            "the hosts run a cluster that has data, so nothing was restored. If you have restored \
             it yourself, run deploy.yml. Otherwise see 'Your setup differs' in operate/restore.md"
                .to_owned(),
        ));
    }
    if !is_restoring {
        steps.await_health().await?;
    }

    // Record the start before the upload, so that a repeated run recognizes the restored data.
    Deployed::edit(directory, |deployed| {
        deployed.restore = Some(PlannedRestore {
            is_begun: true,
            ..planned.clone()
        });
    })?;
    let start = Instant::now();
    let summary = upload(&client, &planned).await?;
    Deployed::edit(directory, |deployed| deployed.awaits_restore = false)?;

    report_other_snapshots(&client, &planned.file, None, start, notify).await;
    warn_of_missing_keys(&client, &summary, notify).await;
    Ok(format!(
        "restored {} keys, {} policies and {} identities\n",
        summary.keys, summary.policies, summary.identities
    ))
}

/// Restores the `planned` file. Stops before the cluster changes if the file has another digest.
async fn upload(
    client: &Client,
    planned: &PlannedRestore,
) -> Result<RestoreSummary, DeploymentError> {
    let mut file = DigestReader::open(&planned.file)?;
    let next_part = async || {
        let part = file.next_part().and_then(|part| {
            let is_end_of_file = part.is_empty();
            if is_end_of_file && file.digest() != planned.sha256 {
                return Err(io::Error::other(HAS_CHANGED));
            }
            Ok(part)
        });
        part.map_err(|source| ClientError::file("read", &planned.file, source))
    };

    client
        .restore_snapshot_from(next_part)
        .await
        .map_err(DeploymentError::server("failed to restore the snapshot: "))
}
