//! Raft metrics of a node.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use keswick_base::recent_events::RecentEvents;
use keswick_storage::{Member, NodeId};
use keswick_telemetry::metrics::histogram::{COUNT, Histogram, LATENCY};

use crate::view::ClusterView;

/// Raft counters and histograms since the node started.
pub(crate) struct RaftStats {
    /// Latency of proposals that the cluster accepted or rejected.
    pub(crate) decided: Histogram,
    /// Latency of proposals that failed.
    pub(crate) failed: Histogram,
    /// Number of proposals per log entry.
    pub(crate) batches: Histogram,
    /// Number of proposals queued for writing.
    pub(crate) waiting: AtomicUsize,
    pub(crate) elections: AtomicU64,
    pub(crate) leader_changes: AtomicU64,
    /// Name of the former leader, for each recent leader change.
    pub(crate) former_leaders: RecentEvents<String>,
}

impl RaftStats {
    pub(crate) fn new() -> Self {
        Self {
            decided: Histogram::new(&LATENCY),
            failed: Histogram::new(&LATENCY),
            batches: Histogram::new(&COUNT),
            waiting: AtomicUsize::new(0),
            elections: AtomicU64::new(0),
            leader_changes: AtomicU64::new(0),
            former_leaders: RecentEvents::default(),
        }
    }

    /// Updates the election and leader change counters. Returns the previous leader if a different
    /// node has taken over. Re-electing the same leader doesn't count as a change.
    /// `last_leader` keeps the last known leader between the calls, also during an election.
    pub(crate) fn record_view_change(
        &self,
        last_leader: &mut Option<(NodeId, Member)>,
        before: &ClusterView,
        now: &ClusterView,
    ) -> Option<Member> {
        let terms = now.term.saturating_sub(before.term);
        self.elections.fetch_add(terms, Ordering::Relaxed);

        let leader = now.leader.as_ref()?;
        if last_leader.as_ref().is_some_and(|(id, _)| *id == leader.0) {
            return None;
        }

        let (_, former) = last_leader.replace(leader.clone())?;
        self.leader_changes.fetch_add(1, Ordering::Relaxed);
        self.former_leaders.record(former.name.clone());
        Some(former)
    }
}

#[cfg(test)]
mod tests {
    use keswick_telemetry::metrics::ROLES;

    use super::*;
    use crate::view::Role;

    fn view(term: u64, leader: Option<u64>) -> ClusterView {
        ClusterView {
            node_id: 1,
            role: Role::Follower,
            leader: leader.map(|id| (id, Member::default())),
            term,
            last_log_index: 0,
            applied_index: 0,
            members: Vec::new(),
            failure: None,
        }
    }

    #[test]
    fn only_a_different_leader_counts_as_a_leader_change() {
        let stats = RaftStats::new();
        // The term and the leader of each view. Node 1 is elected twice, and then node 2.
        let steps = [
            (0, None),
            (1, Some(1)),
            (1, None),
            (3, Some(1)),
            (4, None),
            (4, Some(2)),
        ];
        let mut last_leader = None;
        let mut changes = 0;
        for step in steps.windows(2) {
            let (before, now) = (view(step[0].0, step[0].1), view(step[1].0, step[1].1));
            changes += usize::from(
                stats
                    .record_view_change(&mut last_leader, &before, &now)
                    .is_some(),
            );
        }
        assert_eq!(changes, 1);
        assert_eq!(stats.elections.into_inner(), 4);
        assert_eq!(stats.leader_changes.into_inner(), 1);
    }

    #[test]
    fn metrics_report_every_role() {
        for role in [
            Role::Leader,
            Role::Follower,
            Role::Candidate,
            Role::Learner,
            Role::Stopped,
        ] {
            assert!(ROLES.contains(&role.as_str()), "{role:?}");
        }
    }
}
