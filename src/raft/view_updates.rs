//! Derives this node's view of the cluster from openraft's metrics.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::tasks::task;
use keswick_storage::{LogId, TypeConfig};
use openraft::async_runtime::WatchReceiver as _;
use openraft::type_config::alias::SerdeInstantOf;
use openraft::{Instant as _, RaftMetrics};
use tokio::sync::watch;

use crate::election::campaign::CampaignController;
use crate::limits::VIEW_INTERVAL;
use crate::local_node::Raft;
use crate::log_compaction::LogCompactor;
use crate::requests::query_batcher::QueryBatcher;
use crate::stats::RaftStats;
use crate::view::{ClusterView, QuorumContactTracker, Role};

/// The parts of openraft's metrics that one update needs. They are copied, because the metrics must
/// not stay borrowed across an `await`.
struct MetricsSample {
    view: ClusterView,
    is_up_to_date_leader: bool,
    /// When the latest call was sent to which a quorum has responded.
    last_quorum_acked: Option<SerdeInstantOf<TypeConfig>>,
    /// Last entry of the newest Raft snapshot.
    snapshot: Option<LogId>,
}

impl MetricsSample {
    fn new(metrics: &RaftMetrics<TypeConfig>) -> Self {
        Self {
            view: ClusterView::new(metrics),
            is_up_to_date_leader: is_up_to_date_leader(metrics),
            last_quorum_acked: metrics.last_quorum_acked,
            snapshot: metrics.snapshot,
        }
    }
}

/// Background task that updates the cluster view from openraft's metrics, tracks when this node
/// last heard from a quorum, and runs `compactor`, which limits the size of the Raft log.
///
/// `barriers` runs read barriers, with which this node catches up with the leader after an
/// interruption in its contact.
pub(crate) async fn follow_metrics(
    raft: Raft,
    elections: CampaignController,
    views: watch::Sender<Arc<ClusterView>>,
    contact: Arc<QuorumContactTracker>,
    stats: Arc<RaftStats>,
    barriers: QueryBatcher<()>,
    mut compactor: LogCompactor,
) {
    let mut metrics = raft.metrics();
    let mut last_leader = None;

    loop {
        let sample = MetricsSample::new(&metrics.borrow_and_update());
        compactor.update(&raft, sample.snapshot).await;
        record_contact_as_leader(&contact, &sample);

        if contact.take_needs_barrier() {
            let barriers = barriers.clone();
            // Use a separate task, because the barrier waits for the view that is published below.
            // If the barrier fails, the next contact with a quorum triggers another one.
            drop(task::spawn(async move { drop(barriers.next().await) }));
        }

        let mut view = sample.view;
        // openraft keeps reporting the last leader, however long that leader has been silent.
        if view.role != Role::Leader && elections.is_leaderless() {
            view.leader = None;
        }
        views.send_if_modified(|published| {
            let has_changed = **published != view;
            if has_changed {
                let former = stats.record_view_change(&mut last_leader, published, &view);
                if let (Some(former), Some((_, leader))) = (former, &view.leader) {
                    tracing::info!("leader changed from {} to {}", former.name, leader.name);
                }
                *published = Arc::new(view);
            }
            has_changed
        });

        // On a timeout, refresh the time-dependent parts of the view. An error means that Raft has
        // stopped.
        if let Ok(Err(_ended)) = tokio::time::timeout(VIEW_INTERVAL, metrics.changed()).await {
            return;
        }
    }
}

/// Records this node's contact with a quorum, if it is an up-to-date leader. A follower records its
/// contact when it handles the leader's messages instead.
fn record_contact_as_leader(contact: &QuorumContactTracker, sample: &MetricsSample) {
    if !sample.is_up_to_date_leader {
        return;
    }

    if sample.view.is_only_voter() {
        // This node alone is a quorum.
        contact.record_confirmed(Duration::ZERO);
    } else if let Some(acknowledged) = sample.last_quorum_acked {
        contact.record_quorum_response(acknowledged.elapsed());
    }
}

/// Returns whether this node is the leader, and has applied all entries of earlier leaders.
///
/// A new leader doesn't know which of those entries are committed until it commits an entry itself.
/// After a power cut, its state may therefore be older than the state that it has served before.
/// Such a leader must not count as being in contact with a quorum, which would let it serve reads.
fn is_up_to_date_leader(metrics: &RaftMetrics<TypeConfig>) -> bool {
    let has_applied_all = |applied: LogId| {
        let is_own_entry = applied.leader_id == metrics.vote.leader_id;
        // A new leader appends one blank entry. If that is the only unapplied entry, all entries of
        // earlier leaders are applied. Don't wait for the blank entry: it may stay uncommitted
        // while the followers' disks are full.
        let is_only_last_entry_left = metrics.last_log_index == Some(applied.index + 1);
        is_own_entry || is_only_last_entry_left
    };
    metrics.state.is_leader() && metrics.last_applied.is_some_and(has_applied_all)
}
