//! Queries the status of all members, and finds their objections to a step that can't be undone.
//!
//! The node that receives a command knows only its own history of the cluster. Another member may
//! know a different one, and the step could then destroy the last copy of a key. These steps
//! therefore ask every member first: a removal, a root key rotation, a restore, a purge, raising
//! the feature level, and a disaster recovery. Each step decides by itself what a member's silence
//! means.

use std::time::Duration;

use futures_util::future::join_all;
use keswick_base::absence::{Absence, AbsenceCause};
use keswick_resolver::{Resolver, split_address};
use keswick_storage::NodeId;

use crate::error::{ClusterError, MembershipError};
use crate::limits::DESCRIBE_TIMEOUT;
use crate::messages::NodeDescription;
use crate::peers::Peers;
use crate::transport::dial::Dialer;
use crate::view::{MemberView, ReportedMemberStatus};

/// A member's reason against any step that can't be undone. The messages tell the operator what to
/// do.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MemberObjection {
    /// The named member has committed log entries that the leader lacks.
    #[error(
        "'{0}' rejects the leader, and may have the only copy of the newest keys; keep its disk, \
         and follow 'An old disk' in repair/recovery.md"
    )]
    RejectsLeader(String),
    /// The named member belongs to a cluster that a disaster recovery has continued without this
    /// node.
    #[error(
        "the cluster was recovered without this node, and continues on '{0}'; see 'An excluded \
         node' in repair/recovery.md"
    )]
    Excludes(String),
    /// A member has found that the named nodes form a second cluster with the same ID.
    #[error("{}", ClusterError::Duplicated(.0.clone()))]
    Duplicated(String),
}

impl From<MemberObjection> for MembershipError {
    fn from(objection: MemberObjection) -> Self {
        Self::Conflict(objection.to_string())
    }
}

/// Result of querying one member.
pub(crate) enum MemberResponse {
    /// The member has reported its status.
    Present(Box<NodeDescription>),
    /// The member has excluded this node from the cluster.
    Excludes,
    /// The member's status is unknown, for the given reason.
    Absent(Absence),
}

impl MemberResponse {
    /// Queries `member`, and repeats failed calls until there have been `attempts` calls. Each call
    /// may take `timeout`.
    pub(crate) async fn query(
        dialer: &Dialer,
        member: &MemberView,
        attempts: u32,
        timeout: Duration,
    ) -> Self {
        let address = &member.member.cluster_address;
        let mut reason = Absence::default();
        for _ in 0..attempts {
            reason = match dialer.describe(address, timeout).await {
                Ok(status) if status.id == member.id => return Self::Present(Box::new(status)),
                // Another node responds at the address, perhaps because members have exchanged
                // their addresses. A call by ID also tries the address in `cluster.members`.
                Ok(_) => {
                    return match dialer
                        .describe_member(member.id, &member.member, timeout)
                        .await
                    {
                        Ok(status) => Self::Present(Box::new(status)),
                        Err(ClusterError::Excluded) => Self::Excludes,
                        Err(_) => Self::Absent(other_node_reason(address)),
                    };
                }
                Err(ClusterError::Excluded) => return Self::Excludes,
                // Calls use this error for any unreachable node, not only for the leader.
                Err(ClusterError::LeaderUnreachable(reason)) => reason,
                Err(ClusterError::TimedOut) => format!("no response within {timeout:?}").into(),
                Err(error) => error.to_string().into(),
            };
        }

        Self::Absent(reason)
    }

    /// Returns the member's status, or the reason why it is unknown.
    pub(crate) fn into_status(self) -> Result<NodeDescription, Absence> {
        match self {
            Self::Present(status) => Ok(*status),
            Self::Excludes => Err(ClusterError::Excluded.to_string().into()),
            Self::Absent(reason) => Err(reason),
        }
    }

    /// Returns the objection of the member called `name`, or `None` if it has none or doesn't
    /// respond.
    fn objection(&self, name: &str) -> Option<MemberObjection> {
        match self {
            Self::Excludes => Some(MemberObjection::Excludes(name.to_owned())),
            Self::Present(status) if status.rejects_leader => {
                Some(MemberObjection::RejectsLeader(name.to_owned()))
            }
            Self::Present(status) if !status.duplicates.is_empty() => {
                Some(MemberObjection::Duplicated(status.duplicates.join(", ")))
            }
            Self::Present(_) | Self::Absent(_) => None,
        }
    }
}

/// Explains why another node than the member responds at `address`.
fn other_node_reason(address: &str) -> Absence {
    // A stopped container loses its DNS name, and another container may get its last IP address. If
    // the name no longer resolves, that is the better explanation.
    let host = split_address(address).map_or(address, |(host, _)| host);
    match Resolver::system().error_of(host) {
        Some(error) => AbsenceCause::Lookup.with_text(error.to_string()),
        None => AbsenceCause::OtherDataDirectory.with_text(format!(
            "the node at {address} has another data directory than this member"
        )),
    }
}

/// The responses of a cluster's members, except this node.
pub(crate) struct MemberSurvey {
    pub(crate) responses: Vec<(MemberView, MemberResponse)>,
}

impl MemberSurvey {
    /// Queries `members` concurrently, each up to `attempts` times.
    pub(crate) async fn run(dialer: &Dialer, members: Vec<MemberView>, attempts: u32) -> Self {
        let queries = members.into_iter().map(|member| async move {
            let response = MemberResponse::query(dialer, &member, attempts, DESCRIBE_TIMEOUT).await;
            (member, response)
        });
        Self {
            responses: join_all(queries).await,
        }
    }

    /// Returns the objection of the first member that has one.
    pub(crate) fn objection(&self) -> Option<MemberObjection> {
        self.responses
            .iter()
            .find_map(|(member, response)| response.objection(&member.member.name))
    }

    /// Returns the members that have reported their status.
    pub(crate) fn present(&self) -> impl Iterator<Item = (&MemberView, &NodeDescription)> {
        self.responses
            .iter()
            .filter_map(|(member, response)| match response {
                MemberResponse::Present(status) => Some((member, &**status)),
                MemberResponse::Excludes | MemberResponse::Absent(_) => None,
            })
    }
}

impl Peers {
    /// Queries the status of all other members concurrently. A member's status is `None` if it
    /// doesn't respond, or if a different node responds at its address.
    pub(crate) async fn query_members(&self) -> Vec<(MemberView, Option<NodeDescription>)> {
        self.survey_members()
            .await
            .responses
            .into_iter()
            .map(|(member, response)| (member, response.into_status().ok()))
            .collect()
    }

    /// Queries all other members concurrently, each once.
    pub(crate) async fn survey_members(&self) -> MemberSurvey {
        let view = self.local.view();
        let mut others = view.members.clone();
        others.retain(|member| member.id != view.node_id);
        MemberSurvey::run(&self.dialer, others, 1).await
    }

    /// Queries the other members, and returns the status of those that respond.
    pub async fn reachable_members(&self) -> Vec<ReportedMemberStatus> {
        self.member_reports().await.0
    }

    /// Queries the other members, and updates their last reports. Returns the status of those that
    /// respond, and for each other one the reason why it doesn't.
    pub async fn member_reports(&self) -> (Vec<ReportedMemberStatus>, Vec<(NodeId, Absence)>) {
        let mut reachable = Vec::new();
        let mut unreachable = Vec::new();
        for (member, response) in self.survey_members().await.responses {
            let status = response.into_status();
            match status.inspect(|status| self.last_reports.record(status)) {
                Ok(status) => reachable.push(ReportedMemberStatus {
                    id: member.id,
                    is_disk_full: status.is_disk_full,
                    applied: status.applied,
                    version: status.version,
                    phase: status.phase,
                    level: status.support.level,
                    clean_epoch: status.clean_epoch,
                    rejects_leader: status.rejects_leader,
                    other_copies: status.other_copies,
                }),
                Err(reason) => unreachable.push((member.id, reason)),
            }
        }

        (reachable, unreachable)
    }

    /// Returns the names of the members that can't take part in a key migration. Members that don't
    /// respond are included if `counts_unreachable` is set.
    pub async fn members_that_cannot_migrate(&self, counts_unreachable: bool) -> Vec<String> {
        let others = self
            .query_members()
            .await
            .into_iter()
            .filter(|(_, status)| {
                let cannot_migrate = |status: &NodeDescription| !status.can_migrate;
                status.as_ref().map_or(counts_unreachable, cannot_migrate)
            });

        let own = (!**self.can_migrate.load()).then(|| self.local.settings().name.clone());
        let others = others.map(|(member, _)| member.member.name);
        own.into_iter().chain(others).collect()
    }
}
