//! The handle through which other crates reach the components of a Raft node.

mod snapshot_files;
pub(crate) mod status;

use std::sync::Arc;

use crate::election::Elections;
use crate::handle::status::StatusSources;
use crate::levels::FeatureLevels;
use crate::local_node::LocalNode;
use crate::membership::Membership;
use crate::membership::bootstrapper::Bootstrapper;
use crate::peers::Peers;
use crate::recovery::Recovery;
use crate::requests::propose::Writes;
use crate::requests::reads::Reads;
use crate::requests::without_quorum::ReadsWithoutQuorum;
use crate::root_keys::RootKeys;
use crate::root_keys::old_records::OldRecords;

/// Handle to this node's Raft instance. Clones share the instance.
#[derive(Clone)]
pub struct RaftHandle(Arc<Components>);

/// The components of a node. Each owns its state, and uses only components that are listed before
/// it.
pub(crate) struct Components {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) elections: Arc<Elections>,
    pub(crate) recovery: Arc<Recovery>,
    pub(crate) reads: Arc<Reads>,
    pub(crate) without_quorum: Arc<ReadsWithoutQuorum>,
    pub(crate) writes: Arc<Writes>,
    pub(crate) levels: Arc<FeatureLevels>,
    pub(crate) old_records: Arc<OldRecords>,
    pub(crate) root_keys: Arc<RootKeys>,
    pub(crate) bootstrapper: Arc<Bootstrapper>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) status_sources: StatusSources,
}

impl RaftHandle {
    pub(crate) fn new(components: Components) -> Self {
        Self(Arc::new(components))
    }

    /// Returns this node's settings, applied state and view of the cluster.
    pub fn local(&self) -> &Arc<LocalNode> {
        &self.0.local
    }

    /// Returns the component that queries the other members.
    pub fn peers(&self) -> &Arc<Peers> {
        &self.0.peers
    }

    /// Returns the component that campaigns and transfers leadership.
    pub(crate) fn elections(&self) -> &Arc<Elections> {
        &self.0.elections
    }

    /// Returns the checks of whether this node still belongs to its cluster.
    pub fn recovery(&self) -> &Arc<Recovery> {
        &self.0.recovery
    }

    /// Returns the component for read barriers.
    pub fn reads(&self) -> &Arc<Reads> {
        &self.0.reads
    }

    /// Returns the component that lets this node decrypt without a quorum.
    pub fn without_quorum(&self) -> &Arc<ReadsWithoutQuorum> {
        &self.0.without_quorum
    }

    /// Returns the component that proposes changes.
    pub fn writes(&self) -> &Arc<Writes> {
        &self.0.writes
    }

    /// Returns the component for the cluster's feature level.
    pub fn levels(&self) -> &Arc<FeatureLevels> {
        &self.0.levels
    }

    /// Returns the component that erases old records from this node's disk.
    pub fn old_records(&self) -> &Arc<OldRecords> {
        &self.0.old_records
    }

    /// Returns the component that tracks the root keys of the members.
    pub fn root_keys(&self) -> &Arc<RootKeys> {
        &self.0.root_keys
    }

    /// Returns the component that bootstraps a cluster.
    pub fn bootstrapper(&self) -> &Arc<Bootstrapper> {
        &self.0.bootstrapper
    }

    /// Returns the component that changes the members.
    pub fn membership(&self) -> &Arc<Membership> {
        &self.0.membership
    }

    pub(crate) fn status_sources(&self) -> &StatusSources {
        &self.0.status_sources
    }
}
