//! Disaster recovery: makes one node the only voter after most of the cluster's disks were lost, or
//! the [site](keswick_state_machine::Sites) that had the voters.
//!
//! No majority is left to change the membership, so the change is written directly into the stopped
//! node's log. All entries in that log become committed, even those that no majority had confirmed,
//! so nothing on this disk is lost. The other members are excluded permanently, because they may
//! have acknowledged conflicting entries. If the node's site takes over from a lost site
//! (`super::takeover`), the other members of the node's site stay as learners.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use keswick_base::secret::Key256;
use keswick_state_machine::level::OLDEST_SERVED_LEVEL;
use keswick_state_machine::{Command, MemberRecord, Op, Outcome, Proposal, SiteChange, State};
use keswick_storage::{
    DbError, Entry, LogId, LogStore, Member, NodeId, Storage, StorageHandle, Vote, new_log_id,
    next_index,
};
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _};
use openraft::{EntryPayload, Membership, RaftLogReader as _};
use tokio::runtime::Handle;

use crate::limits::DESCRIBE_TIMEOUT;
use crate::local_node::Raft;
use crate::peers::survey::{MemberObjection, MemberResponse, MemberSurvey};
use crate::request_id::request_id;
use crate::settings::Settings;
use crate::settings::wildcard_addresses::is_wildcard;
use crate::transport::channel::{Connection, Connector, DialError};
use crate::transport::dial::{DialAddressOverrides, Dialer};
use crate::transport::network::Network;
use crate::transport::tls::{ClusterTls, TlsError, authorities};
use crate::view::{MemberView, QuorumContactTracker};

/// Number of attempts to reach another member before a recovery considers it lost. A busy member
/// may fail the first ones.
const RECOVERY_ATTEMPTS: u32 = 4;

/// Timeout for a recovered node to apply its whole log.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(3600);

/// Timeout for committing one of the operations that exclude the lost members.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Reason why recovering a node as a single-member cluster failed.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The data directory was never part of a cluster.
    #[error("the data directory was never part of a cluster: nothing to recover")]
    NotMember,
    /// The log contains changes that this release doesn't understand.
    #[error("the data requires {0}")]
    Outdated(String),
    /// The certificates for connections between nodes can't be created.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// Any other failure, such as a storage error.
    #[error("{0}")]
    Failed(Box<dyn std::error::Error + Send + Sync>),
}

impl From<std::io::Error> for RecoveryError {
    fn from(error: std::io::Error) -> Self {
        Self::Failed(error.into())
    }
}

/// Information that a stopped node has stored about its cluster.
#[derive(Clone, Debug)]
pub struct StoredClusterInfo {
    /// ID of the node.
    pub(super) node: NodeId,
    /// The node's own name and addresses.
    pub member: Member,
    /// ID of the last log entry. When comparing nodes, the one with the highest ID has the most
    /// complete log.
    pub last: LogId,
    /// The other members that the node knows, as `(id, member, is_voter)`.
    pub others: Vec<(NodeId, Member, bool)>,
    /// Number of voters. This node is not necessarily one of them.
    pub(super) voters: usize,
}

/// The members that a recovery keeps.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Survivors {
    /// Only the recovered node.
    Alone,
    /// The recovered node and the other members of its site, whose IDs are given. They are learners
    /// until the node promotes them. Needs feature level 4.
    Site(BTreeSet<NodeId>),
}

impl Survivors {
    /// Returns whether the other member `node` stays in the cluster.
    pub fn includes(&self, node: NodeId) -> bool {
        matches!(self, Self::Site(nodes) if nodes.contains(&node))
    }
}

/// Opens no connections. A recovery works on a copy that may be discarded, so its entries must not
/// reach another node.
struct NoConnections;

impl Connector for NoConnections {
    fn connect<'a>(
        &'a self,
        _: &'a str,
        _: &'a ClusterTls,
        _: Option<NodeId>,
    ) -> BoxFuture<'a, Result<Connection, DialError>> {
        Box::pin(std::future::pending())
    }
}

/// Reason why it is unsafe to recover a node as a single-member cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RecoveryObjection {
    /// These voters respond, and form a majority without the node.
    Majority(Vec<String>),
    /// The named member has applied log entries that the node lacks.
    NewerData(String),
    /// A member disagrees about the cluster's history. For example, it has committed entries that
    /// the leader lacks, or has found a second cluster with the same ID.
    Member(MemberObjection),
    /// A member runs, but can't be asked.
    Rejecting(RejectingMember),
}

/// A member that runs, but whose status is unknown. Usually one of the two nodes rejects the
/// certificate of the other.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "{name} is running, but cannot be asked ({reason}). This node needs every root key and join \
     secret that the members use; see 'When no node runs' in deploy/key-shares.md. To continue \
     without asking, use '--force'"
)]
pub struct RejectingMember {
    pub(super) name: String,
    reason: String,
}

/// What a node that runs no Raft needs to query the other members.
pub struct MemberAccess<'a> {
    /// Seeds of the certificate authorities for TLS between nodes.
    pub authority_seeds: &'a [Key256],
    /// Settings of the node.
    pub settings: &'a Settings,
    /// Opens the connections. `None` stands for TCP.
    pub connector: Option<Arc<dyn Connector>>,
}

impl StoredClusterInfo {
    /// Reads the information from a node's storage. The node gets the addresses in `configured`, if
    /// other nodes can use them.
    pub(super) async fn read(
        log: &mut LogStore,
        handle: &StorageHandle,
        configured: Member,
    ) -> Result<Self, RecoveryError> {
        let node = handle.node_id();
        let applied = handle.applied().load_full();
        // A removal that is not applied may never have been committed, so that its member is still
        // running. Include the members of all these memberships, each with its latest addresses.
        let mut memberships = vec![applied.membership.membership().clone()];
        memberships.extend(memberships_from(log, next_index(applied.last_applied)).await?);
        let mut members = BTreeMap::new();
        members.extend(memberships.iter().flat_map(Membership::nodes));

        let last = log
            .get_log_state()
            .await?
            .last_log_id
            .ok_or(RecoveryError::NotMember)?;

        // Keep the stored name and addresses if the configuration is that of another member, or has
        // a wildcard address such as `0.0.0.0`, which other nodes can't dial.
        let member = match members.get(&node).copied() {
            Some(stored)
                if stored.name != configured.name || is_wildcard(&configured.cluster_address) =>
            {
                stored.clone()
            }
            _ => configured,
        };

        let voters: BTreeSet<NodeId> = memberships.iter().flat_map(Membership::voter_ids).collect();
        let mut others: Vec<_> = members
            .into_iter()
            .filter(|(id, _)| **id != node)
            .map(|(id, member)| (*id, member.clone(), voters.contains(id)))
            .collect();
        others.sort_by(|(_, one, _), (_, other, _)| one.name.cmp(&other.name));

        Ok(Self {
            node,
            member,
            last,
            others,
            voters: voters.len(),
        })
    }

    /// Asks the other members whether it is safe to recover the node as a single-member cluster.
    /// Returns `None` if there is no objection.
    ///
    /// # Errors
    ///
    /// [`RecoveryError::Tls`] if the certificates for connections between nodes can't be created.
    pub async fn find_objection(
        &self,
        access: &MemberAccess<'_>,
    ) -> Result<Option<RecoveryObjection>, RecoveryError> {
        let (survey, mut rejecting) = self.survey(access, RECOVERY_ATTEMPTS).await?;
        if let Some(objection) = survey.objection() {
            return Ok(Some(RecoveryObjection::Member(objection)));
        }

        let responding_voters: BTreeSet<_> = survey
            .present()
            .filter(|(member, _)| member.is_voter)
            .map(|(voter, _)| voter.member.name.clone())
            .collect();
        if 2 * responding_voters.len() > self.voters {
            let names = responding_voters.into_iter().collect();
            return Ok(Some(RecoveryObjection::Majority(names)));
        }

        let newer = survey
            .present()
            .find(|(_, status)| status.applied.is_some_and(|index| index > self.last.index))
            .map(|(newer, _)| RecoveryObjection::NewerData(newer.member.name.clone()));
        // Only one objection is reported. Newer data matters more than a member that can't be
        // asked.
        Ok(newer.or(rejecting.pop().map(RecoveryObjection::Rejecting)))
    }

    /// Queries each other member up to `attempts` times, at its stored and its configured address.
    /// Returns the responses, one for each address, and the members that run but don't report their
    /// status.
    pub(super) async fn survey(
        &self,
        access: &MemberAccess<'_>,
        attempts: u32,
    ) -> Result<(MemberSurvey, Vec<RejectingMember>), RecoveryError> {
        let settings = access.settings;
        let mut dialer = create_dialer(self.node, access.authority_seeds, &settings.routes)?;
        if let Some(connector) = &access.connector {
            dialer = dialer.with_connector(Arc::clone(connector));
        }

        let others = self.others.iter().map(|(id, member, is_voter)| MemberView {
            id: *id,
            member: member.clone(),
            is_voter: *is_voter,
            matched: None,
        });
        // If `cluster.members` has another address for a member, query that address too.
        let moved = others.clone().filter_map(|mut other| {
            other.member.cluster_address = settings.other_address_of(&other.member)?.clone();
            Some(other)
        });
        let members = others.chain(moved).collect::<Vec<_>>();

        // A member may run although its status can't be queried, for example because it rejects
        // this node's certificate. A separate probe distinguishes such a member from a stopped one.
        let probes = members.iter().map(|other| {
            dialer.is_running(other.id, &other.member.cluster_address, DESCRIBE_TIMEOUT)
        });
        let (survey, running) = tokio::join!(
            MemberSurvey::run(&dialer, members.clone(), attempts),
            join_all(probes)
        );

        let rejecting = rejecting_members(&survey, running);
        Ok((survey, rejecting))
    }
}

/// Returns the members that run, but have not reported their status at any address. `running` has
/// the result of the probe for each of `survey.responses`, in the same order.
fn rejecting_members(survey: &MemberSurvey, running: Vec<bool>) -> Vec<RejectingMember> {
    let has_reported = |id: NodeId| survey.present().any(|(member, _)| member.id == id);

    let mut rejecting = Vec::new();
    for ((other, response), is_running) in survey.responses.iter().zip(running) {
        let MemberResponse::Absent(reason) = response else {
            continue;
        };
        if is_running && !has_reported(other.id) {
            rejecting.push(RejectingMember {
                name: other.member.name.clone(),
                reason: reason.text.clone(),
            });
        }
    }
    rejecting
}

fn create_dialer(
    node: NodeId,
    authority_seeds: &[Key256],
    routes: &[(String, String)],
) -> Result<Dialer, RecoveryError> {
    let tls = ClusterTls::new(node, authorities(authority_seeds)?)?;
    let routes = Arc::new(DialAddressOverrides::new(routes, &[]));
    Ok(Dialer::new(tls, Handle::current(), routes))
}

/// Makes this node the only voter of its cluster, and closes `storage`. Returns the former
/// membership and the recovered state. The node gets the addresses in `configured`, unless other
/// nodes couldn't use them.
///
/// # Errors
///
/// [`RecoveryError`] if the node has no log, or its log can't be applied. `storage` may then be
/// partly changed, and must not be used.
pub async fn recover_node(
    storage: Storage,
    configured: Member,
    survivors: &Survivors,
    authority_seeds: &[Key256],
) -> Result<(StoredClusterInfo, State), RecoveryError> {
    let Storage {
        mut log,
        state,
        handle,
    } = storage;
    let node = handle.node_id();
    let stored = StoredClusterInfo::read(&mut log, &handle, configured).await?;
    let last = stored.last;
    let member = stored.member.clone();

    // In a new term, append a membership in which this node is the only voter.
    let vote = log.reader().read_vote().await?;
    let term = vote
        .map_or(0, |vote| vote.leader_id.term)
        .max(last.leader_id.term)
        + 1;
    log.save_vote(&Vote::new(term, node)).await?;

    let learners = stored
        .others
        .iter()
        .filter(|(id, _, _)| survivors.includes(*id))
        .map(|(id, member, _)| (*id, member.clone()));
    let membership_entry = Entry {
        log_id: new_log_id(term, node, last.index + 1),
        payload: EntryPayload::Membership(
            Membership::new(
                vec![BTreeSet::from([node])],
                learners.chain([(node, member)]).collect::<BTreeMap<_, _>>(),
            )
            .map_err(recovery_error)?,
        ),
    };
    let last_index = membership_entry.log_id.index;
    log.blocking_append([membership_entry])
        .await
        .map_err(recovery_error)?;

    // Run Raft without connections, so that it commits and applies the log.
    let network = Network::new(
        create_dialer(node, authority_seeds, &[])?.with_connector(Arc::new(NoConnections)),
        &handle,
        Arc::new(QuorumContactTracker::new()),
        Arc::default(),
    );
    let raft = Raft::new(node, Arc::new(config()), network, log, state)
        .await
        .map_err(recovery_error)?;

    // An entry that needs a newer release is never applied, so stop waiting at such an entry.
    let work = lead_and_exclude_others(&raft, &handle, &stored, survivors, last_index);
    let result = tokio::select! {
        result = work => result,
        () = handle.until_outdated() => {
            let update = handle.required_update().map(|required| required.to_string());
            Err(RecoveryError::Outdated(update.unwrap_or_default()))
        }
    };
    let state = handle.applied().load().state.clone();

    // Shut down Raft and close the storage even after an error. Report the first error.
    let shutdown_result = raft.shutdown().await.map_err(recovery_error);
    let close_result = handle
        .close()
        .await
        .map_err(|error: DbError| recovery_error(error));
    result.and(shutdown_result).and(close_result)?;
    Ok((stored, state))
}

fn recovery_error(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> RecoveryError {
    RecoveryError::Failed(error.into())
}

/// Returns the memberships in the log from the index `next` on, in their order.
async fn memberships_from(
    log: &mut LogStore,
    mut next: u64,
) -> Result<Vec<Membership<NodeId, Member>>, RecoveryError> {
    let mut reader = log.reader();
    let end = next_index(log.get_log_state().await?.last_log_id);

    let mut found = Vec::new();
    while next < end {
        let entries = reader.limited_get_log_entries(next, end).await?;
        let Some(last) = entries.last() else { break };
        next = last.log_id.index + 1;
        for entry in entries {
            if let EntryPayload::Membership(membership) = entry.payload {
                found.push(membership);
            }
        }
    }

    Ok(found)
}

/// Returns the settings of the temporary Raft instance, which neither campaigns nor builds a
/// snapshot by itself.
fn config() -> openraft::Config {
    openraft::Config {
        enable_elect: false,
        snapshot_policy: openraft::SnapshotPolicy::Never,
        ..openraft::Config::default()
    }
}

/// Makes this node the leader, applies all entries up to `last_index`, and excludes all other
/// members except `survivors`.
async fn lead_and_exclude_others(
    raft: &Raft,
    storage: &StorageHandle,
    stored: &StoredClusterInfo,
    survivors: &Survivors,
    last_index: u64,
) -> Result<(), RecoveryError> {
    raft.trigger()
        .elect(/* pre_vote */ false)
        .await
        .map_err(recovery_error)?;
    // A new leader appends one blank entry, which commits all entries before it.
    raft.wait(Some(RECOVERY_TIMEOUT))
        .applied_index_at_least(Some(last_index + 1), "all log entries are applied")
        .await
        .map_err(recovery_error)?;

    let state = storage.applied().load().state.clone();
    for op in exclusion_ops(stored, survivors, &state) {
        let request_id = request_id().map_err(recovery_error)?;
        let proposals = vec![Proposal { request_id, op }];
        let write = raft.client_write(Command { proposals }.into());
        let mut response = tokio::time::timeout(WRITE_TIMEOUT, write)
            .await
            .map_err(recovery_error)?
            .map_err(recovery_error)?;
        // The command has one proposal, and so one outcome. The state machine rejects the exclusion
        // if its list of excluded nodes would grow too long.
        if response.data.0.pop() != Some(Outcome::Done) {
            return Err(recovery_error("too many nodes to exclude from the cluster"));
        }
    }

    Ok(())
}

/// Returns the operations that exclude all other members except `survivors`, in the order in which
/// they are written. Empty if no member is lost.
fn exclusion_ops(stored: &StoredClusterInfo, survivors: &Survivors, state: &State) -> Vec<Op> {
    let lost_members: Vec<(NodeId, &Member)> = stored
        .others
        .iter()
        .map(|(id, member, _is_voter)| (*id, member))
        .filter(|(id, _)| !survivors.includes(*id))
        .collect();
    if lost_members.is_empty() {
        return Vec::new();
    }

    // Raise the level no further than necessary, so that an upgrade in progress can still be rolled
    // back.
    let mut ops = Vec::new();
    if state.level() < OLDEST_SERVED_LEVEL {
        let level = OLDEST_SERVED_LEVEL;
        ops.push(Op::RaiseLevel { level });
    }

    if let Survivors::Site(learners) = survivors {
        let change = SiteChange::BeginTakeover {
            excluded: lost_members
                .iter()
                .map(|(_, member)| member.name.clone())
                .collect(),
            future_voters: learners.clone(),
        };
        ops.push(Op::ChangeSites { change });
    }

    let nodes = lost_members.iter().map(|(id, _)| *id).collect();
    ops.push(Op::Exclude { nodes });

    // Store the latest addresses, at which `super::duplicate` looks for a second cluster.
    for (node, member) in lost_members {
        let record = MemberRecord {
            node,
            name: member.name.clone(),
            address: member.cluster_address.clone(),
            // Keep the time for which the member may still serve keys without a quorum.
            stale_reads: state
                .member_record(node)
                .and_then(|record| record.stale_reads),
            // This setting is only read from the records of current members.
            keep_deleted_hours: 0,
        };
        ops.push(Op::PutMember { record });
    }

    ops
}

#[cfg(test)]
mod tests {
    use keswick_storage::NoopDiskHooks;

    use super::*;

    /// A recovery would otherwise neither query nor exclude that member.
    #[tokio::test]
    async fn a_member_counts_until_its_removal_is_applied() {
        let folder = tempfile::tempdir().expect("a directory");
        let mut storage = Storage::open(folder.path(), Arc::new(NoopDiskHooks)).expect("a storage");
        let node = storage.handle.node_id();
        let other = node ^ 1;
        let entry = |index, voters: &[NodeId]| {
            let voters = vec![voters.iter().copied().collect()];
            Entry {
                log_id: new_log_id(1, node, index),
                payload: EntryPayload::Membership(Membership::new_with_defaults(voters, [])),
            }
        };
        let entries = [entry(0, &[node, other]), entry(1, &[node])];
        storage
            .log
            .blocking_append(entries.clone())
            .await
            .expect("written");

        let expected = [vec![(other, Member::default(), true)], Vec::new()];
        for (entry, others) in entries.into_iter().zip(expected) {
            storage.state.apply_all([entry]).await.expect("applied");
            let stored =
                StoredClusterInfo::read(&mut storage.log, &storage.handle, Member::default());
            assert_eq!(stored.await.expect("read").others, others);
        }
    }
}
