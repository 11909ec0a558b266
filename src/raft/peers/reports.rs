//! Collects facts about this node and the other members for a diagnosis. Needs no leader and no
//! quorum.
//!
//! A member has two ways to describe itself: a detailed *report*, and a short *status*, which it
//! provides even while it starts.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, join_all, select};
use keswick_base::phase::Phase;
use keswick_wire::diagnosis::{MemberFacts, NodeReport, ReportScope, SurveyedMember};

use crate::messages::{NodeDescription, NodeRef};
use crate::peers::Peers;
use crate::peers::survey::MemberResponse;
use crate::view::MemberView;

impl Peers {
    /// Requests the reports of all other members concurrently, and waits up to `timeout` for them.
    pub async fn collect_reports(
        &self,
        scope: ReportScope,
        timeout: Duration,
    ) -> Vec<SurveyedMember> {
        let view = self.local.view();
        let queries = view.other_members().map(|member| async move {
            // Also ask the member to connect back to this node. It responds with its error if it
            // can't. The error text stays empty if it can, or if it doesn't respond.
            let call_back = self
                .dialer
                .request_call_back(NodeRef::new(member.id, &member.member), timeout);
            let (surveyed, call_back_response) =
                tokio::join!(self.collect_report(member, scope, timeout), call_back);
            SurveyedMember {
                call_back_error: call_back_response.ok().flatten().unwrap_or_default(),
                ..surveyed
            }
        });
        join_all(queries).await
    }

    /// Requests the report of `member`. Falls back to a partial report from the member's status,
    /// and without a status to the reason why the member is absent.
    async fn collect_report(
        &self,
        member: &MemberView,
        scope: ReportScope,
        timeout: Duration,
    ) -> SurveyedMember {
        let dialer = &self.dialer;
        // Query the status at the same time. A starting node provides a status but no report, and
        // the query opens a new connection, which yields the exact cause of a failure.
        let attempts = 1;
        let status_query = pin!(MemberResponse::query(dialer, member, attempts, timeout));
        let report_query = pin!(dialer.report(member.id, &member.member, scope, timeout));

        // Always wait for the report, but for the status only if there is no report.
        let from_status = |response: MemberResponse| response.into_status().map(partial_report);
        let report = match select(report_query, status_query).await {
            Either::Left((Some(report), _)) => Ok(report),
            Either::Left((None, status_query)) => from_status(status_query.await),
            Either::Right((status, report_query)) => match report_query.await {
                Some(report) => Ok(report),
                None => from_status(status),
            },
        };
        let absence = report.as_ref().err();

        SurveyedMember {
            name: member.member.name.clone(),
            address: member.member.cluster_address.clone(),
            voter: member.is_voter,
            paused_seconds: self.reported_pauses.load().seconds_of(&member.member.name),
            error: absence.map_or_else(String::new, ToString::to_string),
            cause: absence
                .map_or("", |absence| absence.cause.as_str())
                .to_owned(),
            report: report.ok(),
            // `collect_reports` fills this in.
            call_back_error: String::new(),
        }
    }
}

/// Converts the status of a member that provides no report.
fn partial_report(status: NodeDescription) -> NodeReport {
    // This maps each reason why the member is not ready to its details, which a status lacks. The
    // phase is empty if the member's release doesn't report it.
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
