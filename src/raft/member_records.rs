//! Keeps the replicated records of the members up to date.
//!
//! `cluster.stale_reads` is the time for which a member keeps serving keys after it has lost
//! contact with a quorum. The leader writes each member's value to the log, and no member serves
//! keys without a quorum for longer than its record says. A removal leaves the record in place
//! until the former member has certainly stopped serving.
//!
//! The leader learns that in one of two ways. Either the former member confirms it
//! ([`Op::ConfirmMemberStopped`]), or its `cluster.stale_reads` has passed since the removal
//! ([`Op::ExpireMember`]). Both operations end the record: they delete it, or clear its
//! `stale_reads` if a disaster recovery has excluded the member.
//!
//! The leader also records each member's [site](keswick_state_machine::Sites).
//!
//! The time since a removal is counted in memory, and starts again after a restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use keswick_base::name::is_valid_name;
use keswick_state_machine::{MemberRecord, Op, Outcome, SiteChange};
use keswick_storage::{Member, NodeId};
use tokio::time::Instant;

use crate::error::{ClusterError, ProposeError};
use crate::limits::{DESCRIBE_TIMEOUT, PROPOSE_TIMEOUT};
use crate::local_node::LocalNode;
use crate::messages::NodeDescription;
use crate::peers::Peers;
use crate::peers::withdrawals::with_margin;
use crate::request_id::new_proposals;
use crate::requests::propose::Writes;
use crate::settings::MemberSettings;

impl LocalNode {
    /// Returns the operations that update the records of this node and of the members that have
    /// reported `statuses`.
    pub(crate) fn record_updates(&self, statuses: &[NodeDescription]) -> Vec<Op> {
        let view = self.view();
        let state = self.state();
        let updates = view.members.iter().filter_map(|member| {
            let settings = if member.id == view.node_id {
                self.settings.shared()
            } else {
                statuses
                    .iter()
                    .find(|status| status.id == member.id)?
                    .settings?
            };
            let record = member_record(member.id, &member.member, settings);
            (state.member_record(member.id) != Some(&record)).then_some(Op::PutMember { record })
        });

        let sites = statuses
            .iter()
            .map(|status| (status.id, status.site.as_str()));
        updates.chain(self.site_update(sites)).collect()
    }

    /// Returns the operation that stores the site of this node and the `reported` sites, or `None`
    /// if nothing has changed.
    fn site_update<'a>(&'a self, reported: impl Iterator<Item = (NodeId, &'a str)>) -> Option<Op> {
        let view = self.view();
        let state = self.state();
        let mut labels = state.sites().labels.clone();
        labels.retain(|node, _| view.members.iter().any(|member| member.id == *node));
        let own = (view.node_id, self.settings.site.as_str());
        for (node, site) in reported.chain([own]) {
            labels.insert(node, site.to_owned());
        }
        // This also drops the members without a site, which report an empty name.
        labels.retain(|_, site| is_valid_name(site));

        if labels == state.sites().labels {
            return None;
        }
        let change = SiteChange::SetLabels(labels);
        Some(Op::ChangeSites { change })
    }
}

/// Writes the records of the members while this node is the leader.
pub(crate) struct MemberRecorder {
    local: Arc<LocalNode>,
    writes: Arc<Writes>,
    peers: Arc<Peers>,
}

impl MemberRecorder {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        writes: &Arc<Writes>,
        peers: &Arc<Peers>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: Arc::clone(local),
            writes: Arc::clone(writes),
            peers: Arc::clone(peers),
        })
    }

    /// Updates all records if this node is the leader, and ends those of the former members that
    /// have stopped serving. `statuses` are current responses of members. `former_since` keeps,
    /// between the calls, when this node first saw each removal.
    async fn update(
        &self,
        statuses: &[NodeDescription],
        former_since: &mut BTreeMap<NodeId, Instant>,
    ) {
        let former_members = self.former_members_with_applied_removal();
        let mut ops = self.local.record_updates(statuses);

        // Followers track the removals too, because they may become the leader.
        let expired = track_removals(&former_members, former_since);
        if !self.local.view().is_leader() {
            return;
        }

        ops.extend(expired.into_iter().map(|node| Op::ExpireMember { node }));
        self.write(ops).await;

        // A record ends before it expires if the former member confirms that it has stopped.
        let confirmations = former_members
            .iter()
            .map(|record| self.confirm_if_stopped(record.node));
        join_all(confirmations).await;
    }

    /// Returns the records of the former members that may still serve keys, and whose removal this
    /// node has applied.
    ///
    /// [`LocalNode::serving_former_members`] goes by the newest membership in the Raft log, which
    /// may not be committed yet. Until its removal is committed, a member keeps its contact with
    /// the leader, so its `cluster.stale_reads` has not begun to run out.
    fn former_members_with_applied_removal(&self) -> Vec<MemberRecord> {
        let mut former_members = self.local.serving_former_members();
        let applied = self.local.storage.applied().load_full();
        let applied_membership = applied.membership.membership();
        former_members.retain(|record| applied_membership.get_node(&record.node).is_none());
        former_members
    }

    /// Writes the first record of a member that has just joined.
    pub(crate) async fn record_new_member(
        &self,
        node: NodeId,
        member: &Member,
        settings: Option<MemberSettings>,
        site: &str,
    ) {
        // A record that has ended has no `stale_reads`, and is replaced.
        let has_live_record = || self.local.recorded_stale_reads(node).is_some();
        if let Some(settings) = settings
            && !has_live_record()
        {
            let record = member_record(node, member, settings);
            let mut ops = vec![Op::PutMember { record }];
            ops.extend(self.local.site_update([(node, site)].into_iter()));
            self.write(ops).await;
        }
    }

    /// Appends `change` to this leader's log, and waits until it is applied.
    pub(crate) async fn change_sites(&self, change: SiteChange) -> Result<(), ProposeError> {
        let proposals = new_proposals([Op::ChangeSites { change }])?;
        let committed = self
            .writes
            .propose_as_leader(proposals, PROPOSE_TIMEOUT)
            .await?;

        match committed.outcomes.first() {
            Some(Outcome::Rejected(rejection)) => Err(ProposeError::Rejected(*rejection)),
            _ => Ok(()),
        }
    }

    /// Changes the record of the sites through the leader, which may be another node.
    pub(crate) async fn request_site_change(&self, change: SiteChange) -> Result<(), ClusterError> {
        match self.writes.propose(Op::ChangeSites { change }).await {
            Ok(_) => Ok(()),
            Err(ProposeError::Cluster(error)) => Err(error),
            Err(error) => Err(ClusterError::proposal_failed(error)),
        }
    }

    /// Asks the former member `node` whether it has stopped serving. If so, ends its record.
    pub(crate) async fn confirm_if_stopped(&self, node: NodeId) {
        let Some(record) = self
            .local
            .with_state(|state| state.member_record(node).cloned())
        else {
            return;
        };

        // A disaster recovery may have made the former member a cluster of its own. Such a cluster
        // responds to its old peers with "you are excluded". `describe_member` would believe that
        // and make this node stop serving, so use `describe`, which doesn't.
        let status = self
            .peers
            .dialer
            .describe(&record.address, DESCRIBE_TIMEOUT)
            .await;
        if status.is_ok_and(|status| status.id == node && status.has_left) {
            self.write(vec![Op::ConfirmMemberStopped { node }]).await;
        }
    }

    /// Appends `ops` to this leader's log. They are never forwarded or retried, because they may be
    /// outdated by then. Does nothing if a majority lacks the disk space. Failures are not
    /// returned, because the next periodic update builds the operations again.
    async fn write(&self, ops: Vec<Op>) {
        if ops.is_empty() || !self.peers.has_quorum_with_space() {
            return;
        }
        let Ok(proposals) = new_proposals(ops) else {
            return;
        };

        // Wait only as long as for a query of a member, which is shorter than `PROPOSE_TIMEOUT`.
        // The next periodic update repeats a write that has failed.
        if let Err(error) = self
            .writes
            .propose_as_leader(proposals, DESCRIBE_TIMEOUT)
            .await
        {
            tracing::debug!(%error, "failed to update the records of the members; will retry");
        }
    }
}

/// Queries the other members again and again, updates their records, and logs when their settings
/// begin to differ. Never returns.
pub(crate) async fn watch_members(peers: Arc<Peers>, records: Arc<MemberRecorder>) {
    let mut logged_difference = None;
    // For each former member, the time at which this node first saw its removal.
    let mut removal_seen_at = BTreeMap::new();
    loop {
        let statuses = peers.poll().await;
        // On the leader, write the members' settings to the replicated state.
        records.update(&statuses, &mut removal_seen_at).await;

        let difference = peers.settings_difference();
        if difference != logged_difference
            && let Some(text) = &difference
        {
            tracing::warn!("the members have different settings: {text}");
        }
        logged_difference = difference;

        tokio::time::sleep(peers.poll_interval()).await;
    }
}

/// Updates `former_since` to hold, for each of `former_members`, when this node first saw its
/// removal. Returns the IDs of those whose `cluster.stale_reads` has passed since then.
fn track_removals(
    former_members: &[MemberRecord],
    former_since: &mut BTreeMap<NodeId, Instant>,
) -> Vec<NodeId> {
    former_since.retain(|node, _| former_members.iter().any(|record| record.node == *node));

    let mut expired = Vec::new();
    for record in former_members {
        let removed_at = former_since.entry(record.node).or_insert_with(Instant::now);
        let has_stopped_serving = record
            .stale_reads
            .is_none_or(|time| removed_at.elapsed() >= with_margin(time));
        if has_stopped_serving {
            expired.push(record.node);
        }
    }
    expired
}

fn member_record(node: NodeId, member: &Member, settings: MemberSettings) -> MemberRecord {
    MemberRecord {
        node,
        name: member.name.clone(),
        address: member.cluster_address.clone(),
        stale_reads: Some(settings.stale_reads),
        keep_deleted_hours: settings.keep_deleted_hours,
    }
}
