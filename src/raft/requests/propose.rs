//! Proposes changes to the leader, and retries until this node has applied them.
//!
//! Each proposal has a request ID, so a retry takes effect only once. The client must also learn
//! whether a failed request may have changed something. Each attempt is therefore recorded as a
//! [`Write`], and [settled](keswick_base::effects::Write) once it is certain whether it took
//! effect.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::cluster_error::LocalFailure;
use keswick_base::disk_budget::DiskUse;
use keswick_base::effects::Write;
use keswick_base::limits::BATCH_PROPOSALS_MAX;
use keswick_state_machine::level::Level;
use keswick_state_machine::{Op, Outcome, Proposal, RequestId, State};
use keswick_storage::{Member, NodeId};
use keswick_telemetry::traces::{child_span, current_trace_context};
use tokio::time::Instant;
use tracing::Instrument as _;

use crate::error::{ClusterError, ProposeError, is_refusal};
use crate::limits::PROPOSE_TIMEOUT;
use crate::local_node::LocalNode;
use crate::messages::CommittedBatch;
use crate::peers::Peers;
use crate::recovery::Recovery;
use crate::request_id::{new_proposals, request_id};
use crate::requests::actor::Proposer;
use crate::requests::barrier::{check_leader_not_behind, until_applied};
use crate::requests::messages::are_revocations;
use crate::requests::retry::LeaderRetryPolicy;
use crate::stats::RaftStats;
use crate::view::ClusterView;

/// Proposes changes to the cluster.
pub struct Writes {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    recovery: Arc<Recovery>,
    pub(crate) proposer: Proposer,
    retry_policy: LeaderRetryPolicy,
    pub(crate) stats: Arc<RaftStats>,
}

impl Writes {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        peers: &Arc<Peers>,
        recovery: &Arc<Recovery>,
        proposer: Proposer,
        retry_policy: LeaderRetryPolicy,
        stats: Arc<RaftStats>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: Arc::clone(local),
            peers: Arc::clone(peers),
            recovery: Arc::clone(recovery),
            proposer,
            retry_policy,
            stats,
        })
    }

    /// Proposes a change through the leader, and waits until this node has applied it. If a
    /// response is lost, the change is retried and takes effect only once.
    ///
    /// # Errors
    ///
    /// [`ProposeError::Rejected`] if the state doesn't allow the change. [`ProposeError::Cluster`]
    /// if its outcome is unknown.
    pub async fn propose(&self, op: Op) -> Result<Outcome, ProposeError> {
        let request_id = request_id()?;
        self.propose_with_id(request_id, op).await
    }

    /// Proposes a change with a given request ID, so that the caller can safely repeat a request.
    ///
    /// # Errors
    ///
    /// If the change is rejected or its outcome is unknown, as for [`Self::propose`].
    pub async fn propose_with_id(
        &self,
        request_id: RequestId,
        op: Op,
    ) -> Result<Outcome, ProposeError> {
        // Retrying is safe: the state machine remembers the outcome of each request ID.
        let proposals = vec![Proposal { request_id, op }];
        match self.propose_batch_with_ids(proposals).await?.pop() {
            Some(Outcome::Rejected(rejection)) => Err(ProposeError::Rejected(rejection)),
            Some(outcome) => Ok(outcome),
            None => Err(ProposeError::InvalidResponse(
                "an outcome is missing".to_owned(),
            )),
        }
    }

    /// Proposes several changes, and returns the outcome of each. A rejection is returned as an
    /// outcome.
    ///
    /// # Errors
    ///
    /// [`ProposeError::Cluster`] if the outcomes are unknown.
    pub async fn propose_batch(&self, ops: Vec<Op>) -> Result<Vec<Outcome>, ProposeError> {
        let mut outcomes = Vec::with_capacity(ops.len());
        let mut ops = ops.into_iter().peekable();
        while ops.peek().is_some() {
            let proposals = new_proposals(ops.by_ref().take(BATCH_PROPOSALS_MAX))?;
            outcomes.extend(self.propose_batch_with_ids(proposals).await?);
        }
        Ok(outcomes)
    }

    /// Proposes up to [`BATCH_PROPOSALS_MAX`] changes with given request IDs, so that the caller
    /// can safely repeat them. Returns the outcome of each.
    ///
    /// # Errors
    ///
    /// If the outcomes are unknown, as for [`Self::propose_batch`].
    pub async fn propose_batch_with_ids(
        &self,
        proposals: Vec<Proposal>,
    ) -> Result<Vec<Outcome>, ProposeError> {
        let started = Instant::now();
        // A revocation only takes access away. It may use a reserve on a nearly full disk, and gets
        // its own error below if even that reserve is used up.
        let is_revocation = are_revocations(&proposals);
        let result = self
            .propose_until_applied(proposals)
            .instrument(child_span!("raft.propose"))
            .await;

        let histogram = match result {
            Ok(_) => &self.stats.decided,
            Err(_) => &self.stats.failed,
        };
        histogram.observe_time(started.elapsed());

        result.map_err(|error| match error {
            ProposeError::Cluster(ClusterError::DiskFull(names)) if is_revocation => {
                ClusterError::DiskFullForRevocation(names).into()
            }
            error => error,
        })
    }

    async fn propose_until_applied(
        &self,
        proposals: Vec<Proposal>,
    ) -> Result<Vec<Outcome>, ProposeError> {
        self.recovery.check_leader()?;
        // A disaster recovery can leave two clusters with the same ID, in which case
        // `check_writable` blocks changes. After a start, wait until this node has looked for such
        // a duplicate cluster.
        self.recovery.until_duplicates_are_known().await;
        // Check on followers too: with a full disk, a follower couldn't apply what the leader
        // commits.
        self.check_writable(&proposals)?;

        let deadline = Instant::now() + PROPOSE_TIMEOUT;
        let applied = self.local.applied_index();
        // The failed attempts that may have reached a log.
        let mut unsettled = Vec::new();
        loop {
            let time_left = deadline.saturating_duration_since(Instant::now());
            let view = self.local.view();
            // Without a leader nothing is sent, so there is no attempt to record.
            let attempt = view.leader.is_some().then(Write::begin);
            let result = self.send_to_leader(&view, &proposals, time_left).await;

            let error = match result {
                Ok(committed) => {
                    let attempts = unsettled.into_iter().chain(attempt);
                    self.settle_and_apply(&committed, attempts, applied, deadline)
                        .await?;
                    return Ok(committed.outcomes);
                }
                Err(ProposeError::Cluster(error)) => error,
                Err(other) => return Err(other),
            };

            let is_unwritten = is_certainly_unwritten(&error, deadline);
            match attempt {
                Some(attempt) if is_unwritten => attempt.settle(/* has_effect */ false),
                Some(attempt) => unsettled.push(attempt),
                None => {}
            }
            self.retry_policy.wait_before_retry(error, deadline).await?;
        }
    }

    /// Makes one attempt to commit `proposals` through the leader in `view`, which may be this
    /// node.
    async fn send_to_leader(
        &self,
        view: &ClusterView,
        proposals: &[Proposal],
        timeout: Duration,
    ) -> Result<CommittedBatch, ProposeError> {
        match &view.leader {
            Some((id, _)) if *id == view.node_id => {
                self.propose_as_leader(proposals.to_vec(), timeout).await
            }
            Some(leader) => {
                self.write(proposals.to_vec(), Some(leader.clone()), timeout)
                    .await
            }
            None => Err(self.local.no_leader_error().into()),
        }
    }

    /// Settles all `attempts` of a request that is now `committed`, and waits until this node has
    /// applied its entry. `applied_before` is the index that this node had applied before the
    /// request.
    async fn settle_and_apply(
        &self,
        committed: &CommittedBatch,
        attempts: impl Iterator<Item = Write>,
        applied_before: u64,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        self.retry_policy.reset_failures();
        let index = committed.log_id.index;
        // The new entry must follow what this node had applied. Otherwise the leader runs on an
        // older copy of its data directory.
        check_leader_not_behind(applied_before, index.saturating_sub(1))?;

        // All attempts have the same request IDs, and therefore the same outcomes.
        let has_effect = committed
            .outcomes
            .iter()
            .any(|outcome| !matches!(outcome, Outcome::Rejected(_)));
        for attempt in attempts {
            attempt.settle(has_effect);
        }

        until_applied(&self.local.storage, index, deadline).await
    }

    /// Checks that this node may write `proposals`. Fails if its disk hangs or lacks the space, if
    /// they need a higher feature level, or if a second cluster has the same ID.
    fn check_writable(&self, proposals: &[Proposal]) -> Result<(), ProposeError> {
        check_level(self.local.with_state(State::level), proposals)?;
        self.recovery.check_duplicate(proposals)?;
        self.local.check_disk()?;
        self.check_directory()?;

        let storage = &self.local.storage;
        let may_use_reserve =
            || are_revocations(proposals) && storage.has_space_for(DiskUse::Revocation);
        if storage.is_nearly_full() && !may_use_reserve() {
            let name = self.local.settings.name.clone();
            return Err(ClusterError::DiskFull(name).into());
        }
        Ok(())
    }

    /// Checks that this node's data directory still exists.
    fn check_directory(&self) -> Result<(), ClusterError> {
        if self.local.storage.is_directory_lost() {
            return Err(ClusterError::DirectoryLost(
                self.local.settings.name.clone(),
            ));
        }
        Ok(())
    }

    /// Appends local or forwarded proposals to the log. Fails if this node is not the leader.
    pub(crate) async fn propose_as_leader(
        &self,
        proposals: Vec<Proposal>,
        timeout: Duration,
    ) -> Result<CommittedBatch, ProposeError> {
        self.check_writable(&proposals)?;
        self.peers
            .check_space_of_majority(are_revocations(&proposals))
            .await?;

        // Trace only the first proposal, since all of them go into the same entry.
        if let (Some(trace_context), Some(first)) = (current_trace_context(), proposals.first()) {
            self.local
                .storage
                .traced_proposals()
                .register(first.request_id, trace_context);
        }

        let committed = self.write(proposals, None, timeout).await?;
        // The fsync of this entry may have been the first to notice that the data directory is
        // gone. The result is unknown then, so return `TimedOut`, which says that and is retried.
        // The next attempt reports the reason.
        self.check_directory().map_err(|_| ClusterError::TimedOut)?;
        Ok(committed)
    }

    /// Queues proposals for `leader`, or for this node's log if `leader` is `None`, and waits for
    /// the outcomes.
    async fn write(
        &self,
        proposals: Vec<Proposal>,
        leader: Option<(NodeId, Member)>,
        timeout: Duration,
    ) -> Result<CommittedBatch, ProposeError> {
        // Removing or restoring a key moves all of its versions to other records, so a small
        // proposal can change many megabytes. The proposer limits that amount per log entry.
        let moved_bytes = self.local.with_state(|state| {
            proposals
                .iter()
                .map(|proposal| &proposal.op)
                .map(|op| state.bytes_moved_by(op))
                .sum()
        });
        let receiver = self
            .proposer
            .propose(proposals, moved_bytes, leader, timeout)?;
        match tokio::time::timeout(timeout, receiver).await {
            Ok(Ok(result)) => result,
            Ok(Err(_dropped)) => Err(ClusterError::SHUTTING_DOWN.into()),
            Err(_elapsed) => Err(self.local.timeout_error().into()),
        }
    }
}

/// Checks that `proposals` need no higher feature level than `level`, or raise it themselves. The
/// state machine would reject such an operation, but a member that can't read it would halt.
fn check_level(mut level: Level, proposals: &[Proposal]) -> Result<(), ClusterError> {
    for Proposal { op, .. } in proposals {
        if let Op::RaiseLevel { level: raised } = op {
            level = level.max(*raised);
        } else if op.level() > level {
            return Err(ClusterError::Local(LocalFailure::LevelTooLow(op.level())));
        }
    }
    Ok(())
}

/// Returns whether `error` proves that an attempt has written nothing to a log.
fn is_certainly_unwritten(error: &ClusterError, deadline: Instant) -> bool {
    // After the deadline, `DiskFull` is no proof, but a guess at why the attempt has timed out.
    let is_before_deadline = Instant::now() < deadline;
    let is_disk_error = matches!(
        error,
        ClusterError::DiskFull(_) | ClusterError::DirectoryLost(_)
    );
    (is_before_deadline && is_disk_error) || is_refusal(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_above_the_level_is_proposed_only_after_a_raise() {
        let check = |level, ops: &[Op]| {
            check_level(level, &new_proposals(ops.to_vec()).expect("request IDs")).is_ok()
        };
        let (raise, erase) = (Op::RaiseLevel { level: 6 }, Op::EraseDeletedKeys);

        assert!(check(6, std::slice::from_ref(&erase)));
        assert!(!check(5, std::slice::from_ref(&erase)));
        assert!(check(5, &[raise.clone(), erase.clone()]));
        assert!(!check(5, &[erase, raise]));
    }
}
