//! Founds a cluster and changes its members.

mod admission;
pub(crate) mod bootstrap;
pub(crate) mod bootstrapper;
pub(crate) mod changes;
pub(crate) mod joint_consensus;
mod leader_removal;
pub(crate) mod majority;
mod removal;
mod replacement;
mod requests;
mod roles;
mod wildcard_addresses;
mod writes;

use std::sync::Arc;

use tokio::sync::Mutex;

use crate::election::Elections;
use crate::local_node::LocalNode;
use crate::member_records::MemberRecorder;
use crate::peers::Peers;
use crate::recovery::Recovery;
use crate::requests::reads::Reads;
use crate::transport::dial::Dialer;

/// Admits, promotes, demotes and removes members.
pub struct Membership {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    elections: Arc<Elections>,
    recovery: Arc<Recovery>,
    reads: Arc<Reads>,
    records: Arc<MemberRecorder>,
    dialer: Dialer,
    /// Held while this node, as the leader, changes the membership.
    change_lock: Arc<Mutex<()>>,
}

impl Membership {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        peers: &Arc<Peers>,
        elections: &Arc<Elections>,
        recovery: &Arc<Recovery>,
        reads: &Arc<Reads>,
        records: &Arc<MemberRecorder>,
        dialer: Dialer,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: Arc::clone(local),
            peers: Arc::clone(peers),
            recovery: Arc::clone(recovery),
            reads: Arc::clone(reads),
            elections: Arc::clone(elections),
            records: Arc::clone(records),
            dialer,
            change_lock: Arc::default(),
        })
    }
}
