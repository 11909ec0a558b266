//! Merges a snapshot file into a running cluster by adding the keys that the cluster lacks. The
//! snapshot may come from a former member, for example.
//!
//! [`super::merge_plan`] decides what changes. An interrupted merge can be repeated.
//!
//! A merge works in rounds, because some changes depend on earlier ones. Each round plans and
//! commits the changes that are possible now. KV secrets are merged like keys, and "key" means both
//! here.

use std::collections::BTreeSet;
use std::sync::Arc;

use keswick_access::audit::{OwnChange, OwnChangeRecorder};
use keswick_base::limits::BATCH_BYTES_MAX;
use keswick_base::stored_name::StoredName;
use keswick_raft::{ClusterError, ProposeError, request_id};
use keswick_state_machine::{Outcome, Proposal, Rejection, RestoreId, State};
use keswick_wire::routes;

use super::merge_plan::{MergeConflict, Plan, Step, Usage, plan};
use super::{RestoreCoordinator, RestoreError};
use crate::keys::keystore::SEAL_ATTEMPTS_MAX;
use crate::limits::RESEAL_BATCH;
use crate::root_key::seals::{RecordSealer, SealError};
use crate::snapshot::open::OpenSnapshotError;

/// Number of planning rounds needed per key name. The rounds create the key, add its versions,
/// activate them, and confirm that nothing is left.
const MERGE_ROUNDS: usize = 4;

/// The result of a merge or a dry run. A name can appear in several lists, because current and
/// removed keys can share a name.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MergeReport {
    /// Names of keys in use that were fully or partly missing from the cluster. A partly missing
    /// key lacked a version, or an [added key](keswick_state_machine::RemovedStage::Added).
    pub missing: BTreeSet<String>,
    /// Names of removed keys that were fully or partly missing from the cluster.
    pub removed: BTreeSet<String>,
    /// Names of keys that were deleted in the cluster and stay deleted.
    pub deleted: BTreeSet<String>,
    /// Names of keys that a conflict prevented from being fully merged.
    pub conflicts: BTreeSet<String>,
    /// Reasons for the entries in `conflicts`.
    pub reasons: BTreeSet<MergeConflict>,
    /// Number of the snapshot's current keys that needed no changes.
    pub same: usize,
}

impl MergeReport {
    fn has_changed(&self, name: &str) -> bool {
        self.missing.contains(name) || self.removed.contains(name)
    }

    /// Adds `name` to the report if the plan skips a deleted or conflicting key.
    fn add_omissions(&mut self, name: &str, plan: &Plan) {
        if plan.found_deletion_in_cluster {
            self.deleted.insert(name.to_owned());
        }
        if !plan.conflicts.is_empty() {
            self.conflicts.insert(name.to_owned());
            self.reasons.extend(&plan.conflicts);
        }
    }

    /// Adds `name` to the report's missing or removed keys, depending on which kind of key the step
    /// changes.
    fn add_change(&mut self, name: &str, step: &Step) {
        match step.usage {
            Usage::InUse => self.missing.insert(name.to_owned()),
            Usage::Removed => self.removed.insert(name.to_owned()),
        };
    }
}

impl RestoreCoordinator {
    /// Starts the upload of a snapshot file for [`Self::compare`] or [`Self::merge`]. It replaces
    /// any upload in progress.
    ///
    /// # Errors
    ///
    /// [`RestoreError`] if the cluster is unavailable or uses an external keystore, or if a restore
    /// is in progress.
    pub async fn begin_merge(&self) -> Result<RestoreId, RestoreError> {
        self.check_complete().await?;
        self.begin_upload().await
    }

    /// Compares the uploaded snapshot's keys with the cluster's keys, without changing anything.
    ///
    /// # Errors
    ///
    /// [`RestoreError`] if the snapshot is invalid or the cluster is unavailable. The upload is
    /// discarded, except after `Busy`.
    pub async fn compare(&self, id: RestoreId) -> Result<MergeReport, RestoreError> {
        let _permit = self.acquire_permit()?;
        let (_snapshot, report) = self.open_and_compare(id).await?;
        Ok(report)
    }

    /// Adds missing keys to the cluster from the uploaded snapshot. `recorder` writes an audit
    /// record for each name.
    ///
    /// Dropping the future interrupts the merge, which can then be repeated. To prevent that, run
    /// it in its own task.
    ///
    /// # Errors
    ///
    /// [`RestoreError`] if the snapshot is invalid or the cluster can't accept it. The upload is
    /// discarded, except after `Busy`.
    pub async fn merge(
        &self,
        id: RestoreId,
        recorder: &OwnChangeRecorder,
    ) -> Result<MergeReport, RestoreError> {
        let _permit = self.acquire_permit()?;
        let (snapshot, mut report) = self.open_and_compare(id).await?;

        // Take the names to merge out of the report. Each change that succeeds puts its name back.
        let mut names = std::mem::take(&mut report.missing);
        names.append(&mut report.removed);
        let mut names: Vec<_> = names.into_iter().collect();

        // Allow extra rounds for steps that are rejected because of a concurrent change.
        for _ in 0..MERGE_ROUNDS + SEAL_ATTEMPTS_MAX {
            if names.is_empty() {
                return Ok(report);
            }

            // Wait for the other members, because all of them must have a key version before it is
            // used for encryption.
            self.raft.peers().until_applied_by_all().await;

            let mut unfinished = Vec::new();
            for chunk in names.chunks(RESEAL_BATCH) {
                // Write one audit record per name, in the round that first changes it. Do so even
                // if the step fails, because some of its changes may have been committed.
                let unchanged_so_far = chunk
                    .iter()
                    .filter(|name| !report.has_changed(name))
                    .collect::<Vec<_>>();
                let step_result = self.merge_step(&snapshot, chunk, &mut report).await;

                let first_changes = unchanged_so_far
                    .into_iter()
                    .filter(|name| report.has_changed(name))
                    .map(|name| audit_change(name))
                    .collect::<Vec<_>>();
                recorder.record_all(first_changes).await;
                unfinished.extend(step_result?);
            }
            names = unfinished;
        }

        Err(ClusterError::TimedOut.into())
    }

    async fn open_and_compare(&self, id: RestoreId) -> Result<(State, MergeReport), RestoreError> {
        let upload = self.take_upload(id).await?;
        self.check_complete().await?;
        let snapshot = self.open(upload).await?.state().clone();

        let cluster = self.raft.local().state();
        let seals = Arc::clone(&self.seals);
        self.run_blocking(move || {
            let report = compare(&snapshot, &cluster, &seals).map_err(OpenSnapshotError::Seal)?;
            Ok((snapshot, report))
        })
        .await
    }

    /// Checks that this node has all of the cluster's keys, so that a local miss can be trusted.
    async fn check_complete(&self) -> Result<(), RestoreError> {
        self.raft.reads().read_barrier().await?;

        self.raft.local().with_state(|state| {
            if state.cluster_id().is_none() {
                return Err(ClusterError::NotMember.into());
            }
            if state.restore_in_progress().is_some() {
                return Err(ClusterError::Restoring.into());
            }

            if state.keys_elsewhere() {
                Err(RestoreError::NoKeysHere)
            } else {
                Ok(())
            }
        })
    }

    /// Plans and commits the next changes for `names`, and adds the results to `report`. Returns
    /// the names that needed changes, which must be planned again in the next round.
    async fn merge_step(
        &self,
        snapshot: &State,
        names: &[String],
        report: &mut MergeReport,
    ) -> Result<Vec<String>, RestoreError> {
        let snapshot = snapshot.clone();
        let cluster = self.raft.local().state();
        let seals = Arc::clone(&self.seals);
        let names_to_plan = names.to_vec();
        let planning = self.run_blocking(move || {
            let plans: Result<Vec<Plan>, SealError> = names_to_plan
                .iter()
                .map(|name| plan(&snapshot, &cluster, &seals, name))
                .collect();
            Ok(plans.map_err(OpenSnapshotError::Seal)?)
        });

        let mut steps = Vec::new();
        let mut unfinished = Vec::new();
        for (name, plan) in names.iter().zip(planning.await?) {
            report.add_omissions(name, &plan);
            if !plan.steps.is_empty() {
                unfinished.push(name.clone());
            }
            steps.extend(plan.steps.into_iter().map(|step| (name, step)));
        }

        // Size the batches so that each fits into one log entry. A step with a signing key can have
        // 40 KB.
        let largest = steps
            .iter()
            .map(|(_, step)| step.op.size_hint())
            .max()
            .unwrap_or(1);
        let steps_per_batch = (BATCH_BYTES_MAX / largest).clamp(1, RESEAL_BATCH);
        for batch in steps.chunks(steps_per_batch) {
            let proposals = batch
                .iter()
                .map(|(_, step)| {
                    Ok(Proposal {
                        request_id: match step.request_id {
                            Some(original_id) => original_id,
                            None => request_id()?,
                        },
                        op: step.op.clone(),
                    })
                })
                .collect::<Result<_, ProposeError>>()?;

            let outcomes = self.propose_with_retries(proposals).await?;
            for ((name, step), outcome) in batch.iter().zip(outcomes) {
                match outcome {
                    // A client has changed the key, or the root key was rotated. The next plan
                    // takes that into account.
                    Outcome::Rejected(
                        Rejection::Exists
                        | Rejection::Changed
                        | Rejection::NotFound
                        | Rejection::TooManyAttributes
                        | Rejection::WrongEpoch,
                    ) => {}
                    Outcome::Rejected(other) => return Err(ProposeError::Rejected(other).into()),
                    _ => report.add_change(name, step),
                }
            }
        }

        Ok(unfinished)
    }
}

/// Describes a merge into the keys named `key`, for the audit log.
fn audit_change(key: &str) -> OwnChange<'_> {
    let name = StoredName::decode(key);
    OwnChange {
        route: match name {
            StoredName::Key(_) => routes::KEY_IMPORT,
            StoredName::Secret(_) => routes::CLUSTER_KV_IMPORT,
        },
        key: name.for_clients(),
        version: None,
        cause: "merge",
    }
}

/// Builds the report for merging `snapshot` into `cluster`, without changing anything.
pub(super) fn compare(
    snapshot: &State,
    cluster: &State,
    seals: &RecordSealer,
) -> Result<MergeReport, SealError> {
    let mut report = MergeReport::default();
    for name in snapshot.key_names() {
        let plan = plan(snapshot, cluster, seals, name)?;
        report.add_omissions(name, &plan);
        for step in &plan.steps {
            report.add_change(name, step);
        }

        let differs = plan.found_deletion_in_cluster
            || !plan.conflicts.is_empty()
            || report.missing.contains(name);
        report.same += usize::from(snapshot.key(name).is_some() && !differs);
    }
    Ok(report)
}
