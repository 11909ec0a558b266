//! Checks that a site may take over from a site that is lost.
//!
//! Normally one site has the voters, and the members of the other site are learners. In a
//! [takeover](keswick_state_machine::Sites), one of those learners becomes the only voter, and
//! excludes the members of the lost site for good (`super::single_node`).
//!
//! A learner can't tell a lost site from a cut link, so only the operator starts a takeover. These
//! checks catch the mistakes that the node can see. They run when the takeover is prepared, and
//! again when the node starts, which may be days later.
//!
//! With `--force`, the preparation stores an identifier for each objection that it has found. The
//! check at the start ignores those objections, but not new ones.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use keswick_storage::{NodeId, ObjectionId, PreparedTakeover, Storage};
use tokio::time::Instant;

use crate::peers::survey::{MemberObjection, MemberSurvey};
use crate::recovery::single_node::{
    MemberAccess, RecoveryError, RejectingMember, StoredClusterInfo, Survivors,
};

/// Time for which a starting node waits for members that may be starting too, or have not yet
/// noticed that their leader is lost.
const MEMBER_WAIT: Duration = Duration::from_secs(30);

/// Pause between two checks of a starting node.
const CHECK_PAUSE: Duration = Duration::from_millis(500);

/// Number of attempts to reach each member. The members of a lost site use up the timeout of each
/// attempt.
const TAKEOVER_ATTEMPTS: u32 = 2;

/// Reason why a node must not take over. The messages tell the operator what to do.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TakeoverObjection {
    /// Most voters are at the node's own site.
    #[error(
        "this site already has a majority of the voters; unless the other site has taken over, \
         start its nodes as they are"
    )]
    HasMajority,
    /// The named member of the other site responds.
    #[error(
        "the other site still responds ({0}); if it has a quorum, use 'kes cluster site switch', \
         and otherwise stop all of its nodes first"
    )]
    OtherSiteResponds(String),
    /// The named member of the node's site has log entries that the node lacks.
    #[error("{0} has newer data than this node; start this node again, and take over on {0}")]
    NewerData(String),
    /// The named member of the node's site doesn't respond.
    #[error(
        "{0} does not respond, and may have newer data than this node; start or unseal it. If it \
         is lost too, use '--force'"
    )]
    Silent(String),
    /// The named member of the node's site has contact with a quorum.
    #[error("{0} still has a leader")]
    HasLeader(String),
    /// The named member belongs to a cluster that has excluded this node.
    #[error(
        "the cluster continues on {0} without this node; keep the node stopped, and run 'kes \
         cluster site rejoin' on this host"
    )]
    Excluded(String),
    /// A member runs, but can't be asked.
    #[error(transparent)]
    Rejecting(RejectingMember),
    /// A member disagrees about the cluster's history. For example, it has committed entries that
    /// the leader lacks, or has found a second cluster with the same ID.
    #[error(transparent)]
    Member(MemberObjection),
}

impl TakeoverObjection {
    /// Returns whether the objection only says that a member could not be asked.
    fn is_missing_response(&self) -> bool {
        matches!(self, Self::Silent(_) | Self::Rejecting(_))
    }

    /// Returns whether the objection may end by itself within seconds.
    fn is_transient(&self) -> bool {
        self.is_missing_response() || matches!(self, Self::HasLeader(_))
    }
}

/// An objection, and its identifier in a [`PreparedTakeover`]. Related objections share an
/// identifier, so that an override still applies if one turns into the other.
type IdentifiedObjection = (TakeoverObjection, ObjectionId);

impl StoredClusterInfo {
    /// Asks the other members whether the node may take over. `site` has the IDs of the other
    /// members of its site. Returns the prepared takeover, or the most important objection. `force`
    /// overrides all objections.
    ///
    /// # Errors
    ///
    /// [`RecoveryError::Tls`] if the certificates for connections between nodes can't be created.
    pub async fn prepare_takeover(
        &self,
        site: BTreeSet<NodeId>,
        force: bool,
        access: &MemberAccess<'_>,
    ) -> Result<Result<PreparedTakeover, TakeoverObjection>, RecoveryError> {
        let (objections, identifiers): (Vec<_>, BTreeSet<_>) = self
            .takeover_objections(&site, access)
            .await?
            .into_iter()
            .unzip();
        // Ignore `HasLeader` here: a member needs some seconds to notice that its leader is lost,
        // and the check at the start waits for that.
        let objection = objections
            .into_iter()
            .find(|objection| !matches!(objection, TakeoverObjection::HasLeader(_)));
        if !force && let Some(objection) = objection {
            return Ok(Err(objection));
        }

        Ok(Ok(PreparedTakeover {
            node: self.node,
            last: self.last,
            site,
            overridden: force.then_some(identifiers),
        }))
    }

    /// Returns all objections, the most important first.
    async fn takeover_objections(
        &self,
        site: &BTreeSet<NodeId>,
        access: &MemberAccess<'_>,
    ) -> Result<Vec<IdentifiedObjection>, RecoveryError> {
        let (survey, rejecting) = self.survey(access, TAKEOVER_ATTEMPTS).await?;

        let mut objections = Vec::new();
        objections.extend(survey.objection().map(identify_member_objection));
        objections.extend(rejecting.into_iter().map(identify_rejecting_member));
        objections.extend(self.majority_objection(site));
        objections.extend(self.response_objections(&survey, site));
        objections.extend(self.silence_objections(&survey, site));
        Ok(objections)
    }

    /// Objects if the other site has fewer than half of the voters, so that this site needs no
    /// takeover.
    fn majority_objection(&self, site: &BTreeSet<NodeId>) -> Option<IdentifiedObjection> {
        let lost_voters = self
            .others
            .iter()
            .filter(|(id, _, is_voter)| *is_voter && !site.contains(id))
            .count();
        let has_majority = 2 * lost_voters < self.voters;
        has_majority.then_some((TakeoverObjection::HasMajority, ObjectionId::Majority))
    }

    /// Returns the objections that follow from the members' responses. Members of the other site
    /// come first, and within each site those with the newest log.
    fn response_objections(
        &self,
        survey: &MemberSurvey,
        site: &BTreeSet<NodeId>,
    ) -> Vec<IdentifiedObjection> {
        let mut present = survey.present().collect::<Vec<_>>();
        present.sort_by_key(|(_, status)| Reverse(status.last_log_id));
        let (own_site, other_site): (Vec<_>, Vec<_>) = present
            .into_iter()
            .partition(|(other, _)| site.contains(&other.id));

        let mut objections = Vec::new();
        for (other, status) in other_site.into_iter().chain(own_site) {
            let name = &other.member.name;
            let objection = if !site.contains(&other.id) {
                TakeoverObjection::OtherSiteResponds(name.clone())
            } else if status.last_log_id > Some(self.last) {
                TakeoverObjection::NewerData(name.clone())
            } else if status.has_quorum {
                TakeoverObjection::HasLeader(name.clone())
            } else {
                continue;
            };

            // The term is part of the identifier, so that an override ends when the member follows
            // a new leader.
            let identifier = ObjectionId::Responds {
                name: name.clone(),
                term: status.last_log_id.map_or(0, |last| last.leader_id.term),
            };
            objections.push((objection, identifier));
        }
        objections
    }

    /// Returns an objection for each member of the node's own `site` that has not responded.
    fn silence_objections(
        &self,
        survey: &MemberSurvey,
        site: &BTreeSet<NodeId>,
    ) -> Vec<IdentifiedObjection> {
        let has_responded = |id: NodeId| survey.present().any(|(other, _)| other.id == id);
        self.others
            .iter()
            .filter(|(id, _, _)| site.contains(id) && !has_responded(*id))
            .map(|(_, member, _)| {
                let objection = TakeoverObjection::Silent(member.name.clone());
                (objection, ObjectionId::Silent(member.name.clone()))
            })
            .collect()
    }

    /// Returns an objection that the operator has not overridden. Waits up to [`MEMBER_WAIT`] for
    /// transient objections to end.
    async fn new_objection(
        &self,
        prepared: &PreparedTakeover,
        access: &MemberAccess<'_>,
    ) -> Result<Option<TakeoverObjection>, RecoveryError> {
        let deadline = Instant::now() + MEMBER_WAIT;
        loop {
            let mut objections = self.takeover_objections(&prepared.site, access).await?;
            let has_timed_out = Instant::now() >= deadline;
            if let Some(overridden) = &prepared.overridden {
                objections.retain(|(_, identifier)| !overridden.contains(identifier));
                // A forced takeover also goes on without members that stay silent for the whole
                // wait.
                if has_timed_out {
                    objections.retain(|(objection, _)| !objection.is_missing_response());
                }
            }
            if objections.is_empty() {
                return Ok(None);
            }

            let final_objection = objections
                .into_iter()
                .map(|(objection, _)| objection)
                .find(|objection| has_timed_out || !objection.is_transient());
            // Without a final objection, only transient ones are left, so check again.
            if final_objection.is_some() {
                return Ok(final_objection);
            }

            tokio::time::sleep(CHECK_PAUSE).await;
        }
    }
}

fn identify_member_objection(objection: MemberObjection) -> IdentifiedObjection {
    match objection {
        MemberObjection::Excludes(name) => {
            (TakeoverObjection::Excluded(name), ObjectionId::Excluded)
        }
        other => (TakeoverObjection::Member(other), ObjectionId::Member),
    }
}

/// Gives a member that runs but can't be asked the same identifier as a silent one, so that one
/// override covers both cases.
fn identify_rejecting_member(member: RejectingMember) -> IdentifiedObjection {
    let identifier = ObjectionId::Silent(member.name.clone());
    (TakeoverObjection::Rejecting(member), identifier)
}

/// Checks a `prepared` takeover at the start of its node. Returns the members to keep if the
/// takeover is still safe. Otherwise cancels it, logs why, and returns `None`.
///
/// # Errors
///
/// [`RecoveryError`] if the storage fails, or the members can't be queried.
pub async fn confirm_takeover(
    prepared: PreparedTakeover,
    storage: &mut Storage,
    access: &MemberAccess<'_>,
) -> Result<Option<Survivors>, RecoveryError> {
    let stored =
        StoredClusterInfo::read(&mut storage.log, &storage.handle, access.settings.member())
            .await?;

    if (stored.node, stored.last) != (prepared.node, prepared.last) {
        tracing::warn!(
            "the log has changed since a takeover was prepared, so this node starts as it is"
        );
    } else if let Some(objection) = stored.new_objection(&prepared, access).await? {
        tracing::error!(
            "the prepared takeover is cancelled, and this node starts as the member that it was. \
             If the cluster has no leader, stop the node, and repeat 'kes cluster site take-over'. \
             The reason: {objection}"
        );
    } else {
        return Ok(Some(Survivors::Site(prepared.site)));
    }

    // Both cases that were logged above cancel the takeover.
    PreparedTakeover::remove(storage.handle.directory())
        .map_err(|error| RecoveryError::Failed(error.into()))?;
    Ok(None)
}
