//! Collects facts about this node and the other members for a diagnosis. Needs no leader and no quorum.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, join_all, select};
use keswick_base::limits::RECENT_PERIOD;
use keswick_base::phase::Phase;
use keswick_machine::State;
use keswick_machine::level::{MinimumRelease, supported};
use keswick_wire::diagnosis::{MemberFacts, NodeReport, ReportScope, SurveyedMember};

use crate::handle::RaftHandle;
use crate::members::survey::MemberResponse;
use crate::peers::NodeDescription;
use crate::view::MemberView;

/// Callback that returns this node's report, or `None` if the node is stopping.
pub(crate) type ReportSource = Box<dyn Fn(ReportScope) -> Option<NodeReport> + Send + Sync>;

impl RaftHandle {
    /// Sets the callback that provides this node's report to other members. Only the first call has an effect.
    pub fn set_report_source(
        &self,
        source: impl Fn(ReportScope) -> Option<NodeReport> + Send + Sync + 'static,
    ) {
        let _ = self.shared.callbacks.report.set(Box::new(source));
    }

    /// Returns the facts about this node's Raft instance and storage.
    pub fn facts(&self) -> MemberFacts {
        let (stats, view) = (self.metrics(), self.view());
        let cluster_id = self.with_state(State::cluster_id);
        MemberFacts {
            cluster_id: cluster_id.map(|id| id.to_string()).unwrap_or_default(),
            voter: view.voters().any(|voter| voter.id == view.node_id),
            leader: stats.leader,
            rejects_leader: self.conflicts_with_leader(),
            former_leaders: self.shared.figures.former_leaders.within(RECENT_PERIOD),
            lags: stats.lags.into_iter().collect(),
            reads_left: stats.reads_left.map(|left| left.as_secs()),
            round_trips_ms: self.shared.round_trips.load().shortest_ms(),
            level: cluster_id.map(|_| self.with_state(State::level)),
            supported_level: supported(),
            required_release: MinimumRelease::of(self.with_state(State::level))
                .map(|required| required.release),
            keys: stats.keys,
            directory: self.shared.storage.directory().display().to_string(),
            directory_lost: self.shared.storage.is_directory_lost(),
            free_bytes: stats.storage.free_bytes,
            needed_bytes: stats.storage.needed_bytes,
            slow_fsyncs: stats.storage.slow_fsyncs,
            certificate_expires: stats.certificates.iter().map(|(_, end)| *end).min(),
            duplicate: self
                .duplicate_cluster_error()
                .map(|error| error.to_string()),
            ..MemberFacts::default()
        }
    }

    /// Returns why this node is not a member yet. Returns `None` if it is one, or has only just started to wait.
    pub fn bootstrap_wait_reason(&self) -> Option<String> {
        self.shared
            .bootstrap_wait
            .load()
            .as_deref()
            .map(str::to_owned)
    }

    /// Requests the reports of all other members concurrently, and waits up to `timeout` for them.
    pub async fn collect_reports(
        &self,
        scope: ReportScope,
        timeout: Duration,
    ) -> Vec<SurveyedMember> {
        let view = self.view();
        let queries = view
            .other_members()
            .map(|member| self.collect_report(member, scope, timeout));
        join_all(queries).await
    }

    async fn collect_report(
        &self,
        member: &MemberView,
        scope: ReportScope,
        timeout: Duration,
    ) -> SurveyedMember {
        let peers = &*self.shared.peers;
        // Also query the status. Older releases provide it, and its new connection yields the exact cause of a failure.
        let status = pin!(MemberResponse::query(peers, member, 1, timeout));
        let report = peers.report(member.id, &member.member, scope, timeout);
        let report = match select(report, status).await {
            Either::Left((Some(report), _)) => Ok(report),
            Either::Left((None, status)) => Err(status.await),
            Either::Right((status, report)) => report.await.ok_or(status),
        };
        let report = report.or_else(|status| status.into_status().map(partial_report));
        SurveyedMember {
            name: member.member.name.clone(),
            address: member.member.cluster_address.clone(),
            voter: member.is_voter,
            paused_seconds: self
                .shared
                .reported_pauses
                .load()
                .seconds_of(&member.member.name),
            error: report.as_ref().err().cloned().unwrap_or_default(),
            report: report.ok(),
        }
    }
}

/// Converts the status of a member that provides no report.
fn partial_report(status: NodeDescription) -> NodeReport {
    let mut not_ready = BTreeMap::new();
    if !status.phase.is_empty() && status.phase != Phase::Ready.as_str() {
        not_ready.insert(status.phase, String::new());
    }
    if status.is_disk_full {
        not_ready.insert(Phase::DiskFull.as_str().to_owned(), String::new());
    }
    NodeReport {
        name: status.member.name,
        version: status.version,
        not_ready,
        cluster: Some(MemberFacts {
            rejects_leader: status.rejects_leader,
            supported_level: status.support.level,
            ..MemberFacts::default()
        }),
        ..NodeReport::default()
    }
}
