//! Takes a node from an empty data directory to a member of a cluster that has an ID.
//!
//! That takes two steps. First the node becomes a Raft member, either as one of the initial members
//! or by being added (`super::bootstrap`). In a new cluster, the first leader then commits one
//! log entry that gives the cluster its ID and its feature level.

use std::sync::Arc;

use keswick_base::tasks::published::Published;
use keswick_crypto::random::RandomError;
use keswick_state_machine::{Op, Outcome, State};

use crate::election::Elections;
use crate::error::{ClusterError, ProposeError};
use crate::levels::FeatureLevels;
use crate::limits::{PROPOSE_TIMEOUT, VIEW_INTERVAL};
use crate::local_node::LocalNode;
use crate::membership::bootstrap::until_member;
use crate::membership::bootstrap::wait_reason::BootstrapWaitReason;
use crate::messages::NodeRef;
use crate::request_id::new_proposals;
use crate::requests::propose::Writes;
use crate::requests::reads::Reads;
use crate::root_keys::RootKeys;
use crate::transport::dial::Dialer;
use crate::view::until_view_changes;

/// Waits until this node is a member, and bootstraps the cluster if it has no ID yet. `was_empty`
/// is whether this node had applied no log entry when it started.
pub(crate) async fn join_or_bootstrap_cluster(
    bootstrapper: Arc<Bootstrapper>,
    bootstrap_op: BootstrapOpFn,
    was_empty: bool,
) {
    let own = bootstrapper.local.settings.member();
    let own = NodeRef::new(bootstrapper.local.storage.node_id(), &own);
    let report_wait = |reason: &BootstrapWaitReason| {
        if reason.is_expected() {
            tracing::info!("{reason}");
        } else {
            tracing::warn!("{reason}");
        }
        bootstrapper
            .bootstrap_wait
            .publish(Some(reason.to_string()));
    };

    let raft = &bootstrapper.local.raft;
    let settings = &bootstrapper.local.settings;
    let root_keys = &bootstrapper.root_keys.loaded;
    let dialer = &bootstrapper.dialer;
    let result = until_member(raft, own, root_keys, settings, dialer, report_wait).await;
    bootstrapper.bootstrap_wait.publish(None);
    if let Err(error) = result {
        tracing::error!("{error}");
        return;
    }

    if bootstrapper.local.view().is_only_voter() && !bootstrapper.local.view().is_leader() {
        // Campaign immediately, since there is no other voter. A failure shows up in the view.
        bootstrapper.elections.campaigns.campaign().await;
    }

    loop {
        if let Some(id) = bootstrapper.local.with_state(|state| state.cluster_id()) {
            if was_empty && bootstrapper.local.storage.is_initial_member() {
                tracing::info!(
                    "the id of the new cluster is {id}; set `cluster.id` to it on all nodes with \
                     'kes cluster save-id', so that they do not form a new, empty cluster if \
                     their volumes are not mounted"
                );
            }

            if let Some(configured) = settings.cluster_id.filter(|configured| *configured != id) {
                // Only warn: restoring a snapshot file changes the ID, and must not prevent the
                // next start.
                tracing::warn!(
                    "this node belongs to the cluster {id}, but `cluster.id` is {configured}; \
                     check that the right volume is mounted. If this cluster replaces a lost one, \
                     add the keys with `kes cluster snapshot restore`. Otherwise correct the \
                     setting"
                );
            }
            return;
        }

        if bootstrapper.local.view().is_leader()
            && let Err(error) = propose_bootstrap(&bootstrapper, &bootstrap_op).await
        {
            tracing::warn!(%error, "failed to bootstrap the cluster; will retry");
        }
        until_view_changes(&bootstrapper.local.view, VIEW_INTERVAL).await;
    }
}

/// Gives the cluster its ID and its feature level, unless it has an ID already.
async fn propose_bootstrap(
    bootstrapper: &Bootstrapper,
    bootstrap_op: &BootstrapOpFn,
) -> Result<(), ProposeError> {
    // The log may be that of an existing cluster, which this node has not applied yet. The state
    // machine would then reject only the ID, and raise the level without the consent of all
    // members.
    bootstrapper.reads.read_barrier().await?;
    if bootstrapper.local.with_state(State::cluster_id).is_some() {
        return Ok(());
    }

    let mut ops = vec![bootstrap_op().map_err(ClusterError::proposal_failed)?];
    ops.extend(bootstrapper.levels.founding_ops().await);
    let writes = &bootstrapper.writes;
    let committed = writes
        .propose_as_leader(new_proposals(ops)?, PROPOSE_TIMEOUT)
        .await?;

    if committed.outcomes.first() == Some(&Outcome::Bootstrapped) {
        tracing::info!("cluster bootstrapped");
    }
    Ok(())
}

/// Builds the operation that bootstraps a cluster, with a random cluster ID and a description of
/// the root key.
pub(crate) type BootstrapOpFn = Arc<dyn Fn() -> Result<Op, RandomError> + Send + Sync>;

/// Founds a cluster, or waits until this node is added to one.
pub struct Bootstrapper {
    pub(super) local: Arc<LocalNode>,
    elections: Arc<Elections>,
    reads: Arc<Reads>,
    writes: Arc<Writes>,
    levels: Arc<FeatureLevels>,
    pub(super) root_keys: Arc<RootKeys>,
    pub(super) dialer: Dialer,
    /// Why this node is not a member yet. `None` if it is one, or has only just started to wait.
    bootstrap_wait: Published<Option<String>>,
}

impl Bootstrapper {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        elections: &Arc<Elections>,
        reads: &Arc<Reads>,
        writes: &Arc<Writes>,
        levels: &Arc<FeatureLevels>,
        root_keys: &Arc<RootKeys>,
        dialer: Dialer,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: Arc::clone(local),
            elections: Arc::clone(elections),
            reads: Arc::clone(reads),
            writes: Arc::clone(writes),
            levels: Arc::clone(levels),
            root_keys: Arc::clone(root_keys),
            dialer,
            bootstrap_wait: Published::new(None),
        })
    }

    /// Returns why this node is not a member yet. Returns `None` if it is one, or has only just
    /// started to wait.
    pub fn bootstrap_wait_reason(&self) -> Option<String> {
        self.bootstrap_wait.load().as_deref().map(str::to_owned)
    }
}
