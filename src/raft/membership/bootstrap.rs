//! Bootstraps a cluster automatically, and ensures that this happens only once.
//!
//! Each data directory gets a random node ID, so a node that lost its disk is unknown to its
//! cluster. A *fresh* node (one without data, which has never been part of a cluster) queries all
//! *founders*, the initial members in the configuration. If all of them respond and are fresh, the
//! founder with the smallest name bootstraps the cluster with their node IDs. A single founder that
//! has data or doesn't respond prevents this, because it may hold an existing cluster. A second
//! cluster can thus only arise after all founders have lost their disks, when nothing is left to
//! conflict with.
//!
//! A node whose volume is not mounted also looks fresh. A founder therefore prevents the automatic
//! bootstrap if it has evidence of an earlier cluster: `cluster.id` in its configuration, or a
//! former data directory. The operator can override that with `kes cluster bootstrap`.
//!
//! If a founder crashes during the bootstrap, it either has not written the membership and starts
//! over, or has written it and continues like any member.

pub(super) mod wait_reason;

use std::collections::BTreeMap;
use std::time::Duration;

use keswick_base::absence::{Absence, AbsenceCause};
use keswick_base::effects::record_write;
use keswick_base::tasks::published::Published;
use keswick_crypto::at_rest::RootKeyId;
use keswick_storage::{Member, NodeId};
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{InitializeError, RaftError};
use tokio::time::Instant;

use self::wait_reason::{BootstrapWaitReason, UnreachableFounder, WaitRounds};
use crate::error::{ClusterError, MembershipError};
use crate::limits::{DESCRIBE_TIMEOUT, PROPOSE_TIMEOUT, VIEW_INTERVAL};
use crate::local_node::Raft;
use crate::membership::bootstrapper::Bootstrapper;
use crate::messages::{LevelSupport, NodeDescription, NodeRef};
use crate::settings::Settings;
use crate::settings::wildcard_addresses::check_address;
use crate::transport::dial::Dialer;
use crate::view::{OtherCopies, until_view_changes};

/// Pause between two *bootstrap rounds*. In each round, a node without data queries all initial
/// members.
const BOOTSTRAP_PAUSE: Duration = Duration::from_millis(500);

/// Result of querying one initial member.
struct FounderResponse {
    /// Name of the founder in `cluster.members`.
    name: String,
    /// Address of the founder in `cluster.members`.
    address: String,
    /// Status of the node at that address, or why it doesn't respond.
    status: Result<NodeDescription, Absence>,
}

/// What a node without data does next, based on the initial members' responses.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Step {
    Bootstrap(BTreeMap<NodeId, Member>),
    Wait(BootstrapWaitReason),
}

/// What starts an attempt to bootstrap the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BootstrapTrigger {
    /// The start of a node without data. Only the founder with the smallest name bootstraps the
    /// cluster.
    Start,
    /// An operator's command to any founder. It overrides the evidence of an earlier cluster:
    /// `cluster.id`, or a former data directory.
    Command,
}

impl Bootstrapper {
    /// Founds an empty cluster, even if `cluster.id` shows that there was a cluster before. Returns
    /// when the new cluster has an ID.
    ///
    /// # Errors
    ///
    /// [`MembershipError`] unless all initial members respond and have no data.
    pub async fn bootstrap(&self) -> Result<(), MembershipError> {
        let settings = self.local.settings();
        let cluster_exists_error = || {
            let reason = "this node already belongs to a cluster; nothing was changed";
            MembershipError::Conflict(reason.to_owned())
        };
        if is_initialized(&self.local.raft).await? {
            return Err(cluster_exists_error());
        }

        let member = settings.member();
        let own = NodeRef::new(self.local.storage.node_id(), &member);
        let responses = query_founders(settings, own, &self.root_keys.loaded, &self.dialer).await;
        let members = match next_step(settings, own.id, &responses, BootstrapTrigger::Command) {
            Step::Bootstrap(members) => members,
            Step::Wait(reason @ BootstrapWaitReason::ForFounders(_)) => {
                return Err(MembershipError::Unreachable(reason.to_string()));
            }
            Step::Wait(reason) => return Err(MembershipError::Conflict(reason.to_string())),
        };

        match self.local.raft.initialize(members).await {
            // Note that the operator's request has taken effect, even if a later step fails.
            Ok(()) => record_write(),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                return Err(cluster_exists_error());
            }
            Err(RaftError::APIError(error)) => {
                return Err(ClusterError::proposal_failed(error).into());
            }
            Err(error) => return Err(ClusterError::raft_stopped(error).into()),
        }

        let bootstrapped = async {
            while self.local.with_state(|state| state.cluster_id().is_none()) {
                until_view_changes(&self.local.view, VIEW_INTERVAL).await;
            }
        };
        tokio::time::timeout(PROPOSE_TIMEOUT, bootstrapped)
            .await
            .map_err(|_| ClusterError::TimedOut)?;
        Ok(())
    }
}

/// Bootstraps the cluster, or waits until this node has become a member. If the wait lasts several
/// rounds, each reason for it is reported once through `report`.
///
/// # Errors
///
/// [`ClusterError::Local`] if Raft has stopped.
pub(crate) async fn until_member(
    raft: &Raft,
    own: NodeRef<'_>,
    root_keys: &Published<Vec<RootKeyId>>,
    settings: &Settings,
    dialer: &Dialer,
    report: impl Fn(&BootstrapWaitReason),
) -> Result<(), ClusterError> {
    let mut rounds = WaitRounds::default();
    while !is_initialized(raft).await? {
        let responses = query_founders(settings, own, root_keys, dialer).await;
        let mut statuses = responses.iter().flat_map(|founder| &founder.status);
        if statuses.all(|status| status.applied.unwrap_or(0) == 0) {
            rounds.note_pending_bootstrap();
        }

        match next_step(settings, own.id, &responses, BootstrapTrigger::Start) {
            Step::Bootstrap(members) => match raft.initialize(members).await {
                // `NotAllowed` means that another node has initialized this one in the meantime.
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => return Ok(()),
                Err(RaftError::APIError(error)) => {
                    return Err(ClusterError::proposal_failed(error));
                }
                Err(error) => return Err(ClusterError::raft_stopped(error)),
            },
            Step::Wait(reason) => {
                if rounds.count(&reason, Instant::now()) {
                    report(&reason);
                }
            }
        }

        until_changed(raft, BOOTSTRAP_PAUSE).await;
    }

    Ok(())
}

async fn is_initialized(raft: &Raft) -> Result<bool, ClusterError> {
    raft.is_initialized()
        .await
        .map_err(ClusterError::raft_stopped)
}

/// Sleeps for `at_most`, but wakes up when the Raft state changes, because another node may have
/// added this one.
async fn until_changed(raft: &Raft, at_most: Duration) {
    let mut metrics = raft.metrics();
    // Mark the current metrics as seen.
    drop(metrics.borrow_and_update());
    let _ = tokio::time::timeout(at_most, metrics.changed()).await;
}

/// Queries all initial members concurrently. This node's own response is built locally.
async fn query_founders(
    settings: &Settings,
    NodeRef {
        id: own_id,
        member: own,
    }: NodeRef<'_>,
    root_keys: &Published<Vec<RootKeyId>>,
    dialer: &Dialer,
) -> Vec<FounderResponse> {
    let queries = settings.founders.iter().map(|(name, address)| async move {
        if *name == settings.name {
            // This node is fresh, because callers have checked that Raft is not initialized.
            // The fields that `next_step` doesn't read have placeholder values.
            let own = NodeDescription {
                id: own_id,
                member: own.clone(),
                is_fresh: true,
                has_empty_log: true,
                unlisted_cluster_id: None,
                root_keys: root_keys.load().to_vec(),
                used_root_keys: Vec::new(),
                is_disk_full: false,
                takes_revocations: false,
                can_migrate: false,
                support: LevelSupport::default(),
                applied: None,
                version: String::new(),
                phase: String::new(),
                clean_epoch: None,
                renews_database: false,
                duplicates: Vec::new(),
                expects_cluster: settings.expects_cluster(),
                rejects_leader: false,
                other_copies: OtherCopies::default(),
                memory_limit: None,
                has_left: false,
                has_quorum: false,
                process_id: None,
                settings: None,
                backups: None,
                site: String::new(),
                last_log_id: None,
            };
            return FounderResponse {
                name: name.clone(),
                address: address.clone(),
                status: Ok(own),
            };
        }

        // Calls use `LeaderUnreachable` for any unreachable node. Omit its text "the leader cannot
        // be reached", because there is no leader yet.
        let status =
            dialer
                .describe(address, DESCRIBE_TIMEOUT)
                .await
                .map_err(|error| match error {
                    ClusterError::LeaderUnreachable(reason) => reason,
                    error => error.to_string().into(),
                });
        FounderResponse {
            name: name.clone(),
            address: address.clone(),
            status,
        }
    });

    futures_util::future::join_all(queries).await
}

/// Decides from the founders' `responses` whether this node bootstraps the cluster, or why it
/// waits.
fn next_step(
    settings: &Settings,
    own_id: NodeId,
    responses: &[FounderResponse],
    trigger: BootstrapTrigger,
) -> Step {
    let name = settings.name.clone();
    let address = settings.cluster_address.clone();

    // An existing cluster takes precedence, even if other initial members don't respond.
    let founder_with_data = responses
        .iter()
        .find(|founder| founder.status.as_ref().is_ok_and(|status| !status.is_fresh));
    if let Some(founder) = founder_with_data {
        return Step::Wait(BootstrapWaitReason::ClusterExists {
            member: founder.name.clone(),
            name,
            address,
        });
    }

    if !responses.iter().any(|founder| founder.name == name) {
        return Step::Wait(BootstrapWaitReason::NotAFounder { name, address });
    }

    // If `cluster.id` is set too, the next check reports that instead.
    if trigger == BootstrapTrigger::Start
        && settings.cluster_id.is_none()
        && let Some(directory) = &settings.former_directory
    {
        let directory = directory.display().to_string();
        return Step::Wait(BootstrapWaitReason::FormerDirectory {
            directory,
            name,
            address,
        });
    }

    let founder_expecting_cluster = responses.iter().find(|founder| {
        founder
            .status
            .as_ref()
            .is_ok_and(|status| status.expects_cluster)
    });
    if trigger == BootstrapTrigger::Start
        && let Some(founder) = founder_expecting_cluster
    {
        return Step::Wait(BootstrapWaitReason::ClusterExpected(founder.name.clone()));
    }

    let missing = unreachable_founders(responses);
    if !missing.is_empty() {
        return Step::Wait(BootstrapWaitReason::ForFounders(missing));
    }

    let members = match initial_members(own_id, responses) {
        Ok(members) => members,
        Err(reason) => return Step::Wait(reason),
    };
    if let Some(reason) = find_root_key_mismatch(own_id, responses) {
        return Step::Wait(reason);
    }

    match responses.iter().map(|founder| &founder.name).min() {
        Some(first) if *first == name || trigger == BootstrapTrigger::Command => {
            Step::Bootstrap(members)
        }
        Some(first) => Step::Wait(BootstrapWaitReason::ForBootstrapBy(first.clone())),
        // This can't happen, because `responses` includes this node.
        None => Step::Wait(BootstrapWaitReason::NotAFounder { name, address }),
    }
}

/// Returns the founders that have not responded, each with the reason.
fn unreachable_founders(responses: &[FounderResponse]) -> Vec<UnreachableFounder> {
    responses
        .iter()
        .filter_map(|founder| {
            let reason = founder.status.as_ref().err()?;
            let is_stopped = reason.cause == AbsenceCause::Stopped;
            Some(UnreachableFounder {
                name: founder.name.clone(),
                reason: Some(reason.text.clone()),
                closed_address: is_stopped.then(|| founder.address.clone()),
            })
        })
        .collect()
}

/// Builds the first membership from the `responses` of all founders. Fails if the nodes that have
/// responded are not those in the configuration.
fn initial_members(
    own_id: NodeId,
    responses: &[FounderResponse],
) -> Result<BTreeMap<NodeId, Member>, BootstrapWaitReason> {
    let mut members = BTreeMap::new();
    for founder in responses {
        // The caller has checked that all founders have responded, so none is skipped.
        let Ok(status) = &founder.status else {
            continue;
        };
        if status.member.name != founder.name {
            return Err(BootstrapWaitReason::WrongName {
                address: founder.address.clone(),
                wanted: founder.name.clone(),
                found: status.member.name.clone(),
            });
        }
        // A single founder may have a wildcard address, because no other node dials it.
        if responses.len() > 1 {
            check_address(&founder.name, &status.member.cluster_address)
                .map_err(BootstrapWaitReason::Wildcard)?;
        }
        members.insert(status.id, status.member.clone());
    }

    let has_duplicate_id = members.len() != responses.len();
    let lacks_this_node = !members.contains_key(&own_id);
    if has_duplicate_id || lacks_this_node {
        // Some configured founder is still missing. It is unclear which one, so report that this
        // node waits for all of them.
        let founders = responses.iter().map(|founder| UnreachableFounder {
            name: founder.name.clone(),
            reason: None,
            closed_address: None,
        });
        return Err(BootstrapWaitReason::ForFounders(founders.collect()));
    }

    Ok(members)
}

/// Looks for an initial member that lacks the root key that this node would bootstrap the cluster
/// with.
fn find_root_key_mismatch(
    own_id: NodeId,
    responses: &[FounderResponse],
) -> Option<BootstrapWaitReason> {
    let responses = responses
        .iter()
        .filter_map(|founder| founder.status.as_ref().ok());
    let own = responses.clone().find(|response| response.id == own_id)?;
    let key = *own.root_keys.first()?;

    let lacks_key = |response: &&NodeDescription| !response.root_keys.contains(&key);
    let other = responses.clone().find(lacks_key)?;
    Some(BootstrapWaitReason::OtherRootKey {
        node: other.member.name.clone(),
        key,
    })
}

#[cfg(test)]
mod tests;
