//! Describes this node for its metrics, for a diagnosis and for other nodes.

use std::sync::OnceLock;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keswick_base::limits::RECENT_PERIOD;
use keswick_base::phase::Phase;
use keswick_state_machine::level::supported;
use keswick_state_machine::{KeyLocation, MinimumRelease, State};
use keswick_telemetry::metrics::ClusterStats;
use keswick_wire::diagnosis::{MemberFacts, NodeReport, ReportScope};

use crate::handle::RaftHandle;

/// A disk write that has been in progress for this long is reported as slow. Raft handles no
/// message during a write.
const SLOW_WRITE: Duration = Duration::from_secs(2);

/// Callback that returns this node's report, or `None` if the node is stopping.
pub(crate) type ReportSource = Box<dyn Fn(ReportScope) -> Option<NodeReport> + Send + Sync>;

/// Callbacks into the API, which is built on top of Raft. Each is set once, after the start.
#[derive(Default)]
pub(crate) struct StatusSources {
    /// Returns this node's readiness.
    phase: OnceLock<Box<dyn Fn() -> Phase + Send + Sync>>,
    /// Returns the facts about this node for a diagnosis.
    pub(crate) report: OnceLock<ReportSource>,
}

impl RaftHandle {
    /// Sets the callback that reports this node's readiness. Only the first call has an effect.
    pub fn set_phase_source(&self, phase: impl Fn() -> Phase + Send + Sync + 'static) {
        let _ = self.status_sources().phase.set(Box::new(phase));
    }

    /// Returns the readiness that this node reports to other nodes, or `None` before
    /// `set_phase_source` is called.
    pub fn phase(&self) -> Option<Phase> {
        self.status_sources().phase.get().map(|phase| phase())
    }

    /// Sets the callback that provides this node's report to other members. Only the first call has
    /// an effect.
    pub fn set_report_source(
        &self,
        source: impl Fn(ReportScope) -> Option<NodeReport> + Send + Sync + 'static,
    ) {
        let _ = self.status_sources().report.set(Box::new(source));
    }

    /// Returns whether this node can't connect to its leader. It may still receive the leader's
    /// heartbeats, but can neither forward a change nor make a read barrier.
    pub fn is_leader_unreachable(&self) -> bool {
        let view = self.local().view();
        view.leader
            .as_ref()
            .is_some_and(|(id, _)| self.peers().dialer.is_unreachable(*id))
    }

    /// Returns the facts about this node's Raft instance and storage.
    pub fn facts(&self) -> MemberFacts {
        let stats = self.metrics();
        let view = self.local().view();
        let cluster_id = self.local().with_state(State::cluster_id);
        let write_time = self.local().storage.current_write_time();

        MemberFacts {
            cluster_id: cluster_id.map(|id| id.to_string()).unwrap_or_default(),
            voter: view.voters().any(|voter| voter.id == view.node_id),
            leader: stats.leader,
            rejects_leader: self.recovery().conflicts_with_leader(),
            other_copies: self.old_records().other_copies().paths,
            former_leaders: self.writes().stats.former_leaders.within(RECENT_PERIOD),
            lags: stats.lags.into_iter().collect(),
            reads_left: stats.reads_left.map(|left| left.as_secs()),
            round_trips_ms: self.peers().round_trips.load().shortest_ms(),
            // A cluster has no feature level until it is bootstrapped, which gives it its ID.
            level: cluster_id.map(|_| self.local().with_state(State::level)),
            supported_level: supported(),
            required_release: MinimumRelease::of(self.local().with_state(State::level))
                .map(|required| required.release),
            keys: stats.keys,
            needed_memory: Some(stats.needed_memory_bytes),
            memory_limits: self.peers().memory_limits(),
            directory: self.local().storage.directory().display().to_string(),
            directory_lost: self.local().storage.is_directory_lost(),
            free_bytes: stats.storage.free_bytes,
            lacks_inodes: stats.storage.lacks_inodes,
            needed_bytes: stats.storage.needed_bytes,
            slow_fsyncs: stats.storage.slow_fsyncs,
            slow_write_seconds: (write_time >= SLOW_WRITE).then_some(write_time.as_secs()),
            certificate_expires: stats.certificates.iter().map(|(_, end)| *end).min(),
            duplicate: self
                .recovery()
                .duplicate_cluster_error()
                .map(|error| error.to_string()),
            copied_members: Vec::from_iter(self.elections().campaigns.copied_members()),
            ..MemberFacts::default()
        }
    }

    /// Returns the current Raft metrics. Never blocks.
    pub fn metrics(&self) -> ClusterStats {
        let view = self.local().view();
        let counters = &self.writes().stats;
        let voters = view.voters().count();

        // Only the leader knows how far the other logs match its own, so a follower reports no
        // lags.
        let lags = view
            .members
            .iter()
            .filter(|member| member.id != view.node_id)
            .filter_map(|member| {
                let lag = view.last_log_index.saturating_sub(member.matched?);
                Some((member.member.name.clone(), lag))
            });
        let site_lags = self.peers().site_lags().into_iter();

        ClusterStats {
            backups: None,
            backup_age: None,
            is_backup_overdue: false,
            role: view.role.as_str(),
            leader: view.leader.as_ref().map(|(_, leader)| leader.name.clone()),
            term: view.term,
            last_log_index: view.last_log_index,
            applied_index: self.local().applied_index(),
            voters: voters as u64,
            learners: (view.members.len() - voters) as u64,
            contact_age: self.local().contact_age(),
            lags: lags.collect(),
            elections: counters.elections.load(Ordering::Relaxed),
            leader_changes: counters.leader_changes.load(Ordering::Relaxed),
            proposals_waiting: counters.waiting.load(Ordering::Relaxed) as u64,
            proposals: [
                ("decided", counters.decided.view()),
                ("failed", counters.failed.view()),
            ],
            batches: counters.batches.view(),
            keys: self.local().with_state(|state| state.counts().keys) as u64,
            stores_keys: self.local().with_state(State::key_location) == KeyLocation::InCluster,
            needed_memory_bytes: self.peers().needed_memory_bytes(),
            memory_limit_bytes: self.peers().memory_limit_for_warnings(),
            reads_left: self.reads().reads_left(),
            site_lags: site_lags.map(|(site, lag)| (site, lag.seconds)).collect(),
            // The caller overrides this value with the actual root key status.
            has_root_keys: true,
            storage: self.local().storage.metrics(),
            certificates: self.root_keys().tls.expiries().to_vec(),
        }
    }
}
