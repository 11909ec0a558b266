//! The phases of [`super::ClusterNode::start`], in the order in which they run.
//!
//! Keep the order in which tasks are spawned. The simulation tests replay runs from recorded random
//! seeds, and with another order a seed no longer reproduces its run.

use std::future::Future;
use std::sync::Arc;

use keswick_base::tasks::exit::ActorExitGuard;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_crypto::at_rest::RootKeyId;
use keswick_storage::{Departure, LogId, LogReader, LogStore, StateStore, StorageHandle};
use openraft::async_runtime::WatchReceiver as _;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::StartError;
use crate::election::Elections;
use crate::election::campaign::CampaignController;
use crate::election::disk_space::monitor_disk_space;
use crate::election::log_loss::transfer_leadership_on_log_loss;
use crate::election::unreachable_leader::transfer_leadership_if_unreachable;
use crate::handle::status::StatusSources;
use crate::handle::{Components, RaftHandle};
use crate::hung_disk::log_hung_disk;
use crate::levels::{FeatureLevels, manage_feature_level};
use crate::local_node::{LocalNode, Raft};
use crate::log_compaction::LogCompactor;
use crate::member_records::{MemberRecorder, watch_members};
use crate::membership::Membership;
use crate::membership::bootstrapper::Bootstrapper;
use crate::membership::joint_consensus::finish_membership_changes;
use crate::peers::Peers;
use crate::recovery::Recovery;
use crate::recovery::departure::{watch_exclusion, watch_leader_rejection, watch_removal};
use crate::recovery::duplicate::watch_for_duplicates;
use crate::recovery::log_divergence::LeaderRejectionTracker;
use crate::requests::actor::{ForwardFn, Proposer, RaftStoreActor};
use crate::requests::barrier::{
    BarrierParts, CacheCatchUpTracker, barrier_rounds, leadership_rounds,
};
use crate::requests::propose::Writes;
use crate::requests::query_batcher::QueryBatcher;
use crate::requests::reads::Reads;
use crate::requests::retry::LeaderRetryPolicy;
use crate::requests::without_quorum::{ReadsWithoutQuorum, inspect_log_without_quorum};
use crate::root_keys::RootKeys;
use crate::root_keys::old_records::{OldRecords, remove_old_records};
use crate::root_keys::used::run_root_key_recorder;
use crate::server::NodeServer;
use crate::settings::Settings;
use crate::stats::RaftStats;
use crate::transport::dial::{DialAddressOverrides, Dialer, moved_members};
use crate::transport::network::{LogLossTracker, Network};
use crate::transport::tls::ClusterTls;
use crate::view::{ClusterView, QuorumContactTracker};
use crate::view_updates::follow_metrics;

/// Creates the dialer, which also knows the configured addresses of members that have moved.
pub(super) fn create_dialer(
    tls: &ClusterTls,
    storage: &StorageHandle,
    settings: &Settings,
    runtime: &Handle,
) -> Dialer {
    let moved = moved_members(storage, settings);
    let routes = Arc::new(
        DialAddressOverrides::new(&settings.routes, &moved)
            .with_members(settings.usable_addresses()),
    );
    Dialer::new(tls.clone(), runtime.clone(), routes)
}

/// The connections to other nodes, and the trackers that their responses update.
pub(super) struct Transport {
    pub tls: ClusterTls,
    pub dialer: Dialer,
    pub contact: Arc<QuorumContactTracker>,
    pub log_loss: Arc<LogLossTracker>,
}

impl Transport {
    /// Starts openraft on `runtime`, with this transport as its network.
    pub(super) async fn start_raft(
        &self,
        storage: &StorageHandle,
        config: Arc<openraft::Config>,
        log: LogStore,
        state: StateStore,
        runtime: &Handle,
    ) -> Result<Raft, StartError> {
        let node_id = storage.node_id();
        let network = Network::new(
            self.dialer.clone(),
            storage,
            Arc::clone(&self.contact),
            Arc::clone(&self.log_loss),
        );

        task::spawn_on(runtime, async move {
            let raft = Raft::new(node_id, config, network, log, state).await?;
            // Wait until Raft handles requests, because its metrics are empty before.
            raft.with_raft_state(|_| ()).await?;
            Ok(raft)
        })
        .await
        .map_err(|error| StartError::Raft(error.into()))?
        .map_err(StartError::Raft)
    }
}

/// A running Raft instance with the parts that all components of the node share.
pub(super) struct Core {
    transport: Transport,
    local: Arc<LocalNode>,
    campaigns: CampaignController,
    stats: Arc<RaftStats>,
    leader_rejection: Arc<LeaderRejectionTracker>,
    views: watch::Sender<Arc<ClusterView>>,
}

/// The queues in which concurrent reads and proposals are batched.
pub(super) struct RequestQueues {
    leadership: QueryBatcher<Option<LogId>>,
    barriers: QueryBatcher<()>,
    caches: Arc<CacheCatchUpTracker>,
    retry_policy: LeaderRetryPolicy,
    proposer: Proposer,
}

impl Core {
    /// Sets up elections and the first view, which is this node's picture of the leader and the
    /// members. The only voter of a cluster campaigns immediately.
    pub(super) async fn start(
        raft: Raft,
        storage: StorageHandle,
        transport: Transport,
        settings: Settings,
    ) -> Self {
        let timing = settings.election_timing();
        let write_delay = storage.write_delay().clone();
        let campaigns =
            CampaignController::new(raft.clone(), transport.dialer.clone(), timing, write_delay);

        let stats = Arc::new(RaftStats::new());
        let first_view = Arc::new(ClusterView::new(&raft.metrics().borrow_watched()));
        let leader_rejection = Arc::new(LeaderRejectionTracker::new(campaigns.clone()));
        // A node that a disaster recovery has excluded stays excluded after a restart. Restore that
        // first, so that the node doesn't campaign below.
        if Departure::Excluded.is_stored_in(storage.directory()) {
            leader_rejection.exclude().await;
        }
        if first_view.is_only_voter() {
            campaigns.campaign().await;
        }

        let (views, view) = watch::channel(first_view);
        let local = Arc::new(LocalNode {
            raft,
            storage,
            settings,
            view,
            contact: Arc::clone(&transport.contact),
        });

        Self {
            transport,
            local,
            campaigns,
            stats,
            leader_rejection,
            views,
        }
    }

    /// Starts the tasks that batch read barriers, and the actor that batches proposals.
    pub(super) fn start_request_queues(
        &self,
        runtime: &Handle,
        exit_guard: impl Fn(&'static str) -> ActorExitGuard,
    ) -> RequestQueues {
        let local = &self.local;
        let leadership = leadership_rounds(
            runtime,
            local.raft.clone(),
            local.storage.write_delay().clone(),
        );
        let retry_policy = LeaderRetryPolicy::new(
            local.view.clone(),
            self.campaigns.clone(),
            local.settings.election_duration_max(),
        );

        let caches = Arc::<CacheCatchUpTracker>::default();
        let barriers = BarrierParts {
            retry_policy: retry_policy.clone(),
            leadership: leadership.clone(),
            dialer: self.transport.dialer.clone(),
            view: local.view.clone(),
            storage: local.storage.clone(),
            contact: Arc::clone(&local.contact),
            caches: Arc::clone(&caches),
            leader_rejection: Arc::clone(&self.leader_rejection),
        };

        let forwarder = self.transport.dialer.clone();
        let forward: ForwardFn = Arc::new(move |(id, member), command, timeout| {
            let dialer = forwarder.clone();
            Box::pin(async move { dialer.propose(id, &member, &command, timeout).await })
        });
        let barriers = barrier_rounds(runtime, barriers);
        let proposer = RaftStoreActor::start_with(
            local.raft.clone(),
            forward,
            Arc::clone(&self.stats),
            exit_guard("cluster store"),
        );

        RequestQueues {
            leadership,
            barriers,
            caches,
            retry_policy,
            proposer,
        }
    }

    /// Creates the components of the node, each after those that it uses. The recorder of the
    /// members' settings is not part of the handle, and is returned for its background task.
    pub(super) fn create_components(
        &self,
        queues: &RequestQueues,
        root_keys: Published<Vec<RootKeyId>>,
        can_migrate: Published<bool>,
    ) -> (RaftHandle, Arc<MemberRecorder>) {
        let local = Arc::clone(&self.local);
        let dialer = self.transport.dialer.clone();

        let peers = Peers::new(&local, dialer.clone(), can_migrate);
        let elections = Elections::new(
            &local,
            dialer.clone(),
            self.campaigns.clone(),
            self.transport.log_loss.clone(),
            Arc::clone(&queues.proposer.log_write_lock),
        );
        let recovery = Recovery::new(
            &local,
            &peers,
            dialer.clone(),
            Arc::clone(&self.leader_rejection),
        );

        let reads = Reads::new(
            &local,
            &recovery,
            queues.leadership.clone(),
            queues.barriers.clone(),
            queues.caches.clone(),
        );
        let writes = Writes::new(
            &local,
            &peers,
            &recovery,
            queues.proposer.clone(),
            queues.retry_policy.clone(),
            Arc::clone(&self.stats),
        );

        let records = MemberRecorder::new(&local, &writes, &peers);
        let levels = FeatureLevels::new(&local, &peers, &elections, &recovery, &reads, &writes);
        let root_keys = RootKeys::new(
            &local,
            &peers,
            &reads,
            self.transport.tls.clone(),
            root_keys,
        );

        let node = RaftHandle::new(Components {
            old_records: OldRecords::new(&local, &peers, &elections, &recovery),
            bootstrapper: Bootstrapper::new(
                &local,
                &elections,
                &reads,
                &writes,
                &levels,
                &root_keys,
                dialer.clone(),
            ),
            membership: Membership::new(
                &local, &peers, &elections, &recovery, &reads, &records, dialer,
            ),
            without_quorum: ReadsWithoutQuorum::new(
                &local,
                &recovery,
                &reads,
                self.campaigns.clone(),
            ),
            status_sources: StatusSources::default(),
            local,
            peers,
            elections,
            recovery,
            reads,
            writes,
            levels,
            root_keys,
        });

        (node, records)
    }

    /// Returns the server that handles the calls of other nodes.
    pub(super) fn server(&self, node: &RaftHandle) -> NodeServer {
        NodeServer {
            raft: self.local.raft.clone(),
            storage: self.local.storage.clone(),
            contact: Arc::clone(&self.local.contact),
            leader_rejection: Arc::clone(&self.leader_rejection),
            elections: self.campaigns.clone(),
            control: Arc::new(node.clone()),
            tls: self.transport.tls.clone(),
        }
    }

    /// Spawns the tasks that publish views, campaign, serve other nodes and renew the certificate.
    pub(super) fn spawn_tasks(
        self,
        queues: RequestQueues,
        serving: impl Future<Output = ()> + Send + 'static,
        runtime: &Handle,
    ) -> Vec<JoinHandle<()>> {
        let view_updates = follow_metrics(
            self.local.raft.clone(),
            self.campaigns.clone(),
            self.views,
            self.transport.contact,
            self.stats,
            queues.barriers,
            LogCompactor::new(self.local.storage.clone()),
        );

        vec![
            task::spawn_on(runtime, view_updates),
            task::spawn_on(runtime, self.campaigns.run()),
            task::spawn_on(runtime, serving),
            task::spawn_on(runtime, self.transport.tls.keep_renewed()),
        ]
    }
}

/// Spawns the background tasks of the node's components.
pub(super) fn spawn_maintenance(
    node: &RaftHandle,
    records: Arc<MemberRecorder>,
    log_reader: LogReader,
    runtime: &Handle,
) -> Vec<JoinHandle<()>> {
    vec![
        task::spawn_on(runtime, monitor_disk_space(node.elections().clone())),
        task::spawn_on(runtime, manage_feature_level(node.levels().clone())),
        task::spawn_on(
            runtime,
            transfer_leadership_on_log_loss(node.elections().clone()),
        ),
        task::spawn_on(
            runtime,
            finish_membership_changes(node.membership().clone()),
        ),
        task::spawn_on(runtime, remove_old_records(node.old_records().clone())),
        task::spawn_on(runtime, watch_removal(node.recovery().clone())),
        task::spawn_on(runtime, run_root_key_recorder(node.root_keys().clone())),
        task::spawn_on(runtime, watch_for_duplicates(node.recovery().clone())),
        task::spawn_on(runtime, watch_exclusion(node.recovery().clone())),
        task::spawn_on(runtime, watch_members(node.peers().clone(), records)),
        task::spawn_on(runtime, watch_leader_rejection(node.recovery().clone())),
        task::spawn_on(
            runtime,
            inspect_log_without_quorum(node.without_quorum().clone(), log_reader),
        ),
        task::spawn_on(
            runtime,
            transfer_leadership_if_unreachable(node.elections().clone()),
        ),
        task::spawn_on(runtime, log_hung_disk(node.local().clone())),
    ]
}
