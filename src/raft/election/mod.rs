//! Decides which node leads: campaigns, and transfers of leadership.

pub(crate) mod campaign;
pub(crate) mod disk_space;
pub(crate) mod leadership_loss;
pub(crate) mod leadership_transfer;
pub(crate) mod log_loss;
#[cfg(debug_assertions)]
pub(crate) mod planted_panic;
pub(crate) mod pre_vote;
pub(crate) mod unreachable_leader;

use std::sync::Arc;

use tokio::sync::RwLock;

use crate::election::campaign::CampaignController;
use crate::local_node::LocalNode;
use crate::transport::dial::Dialer;
use crate::transport::network::LogLossTracker;

/// Lock with which this node's writes as the leader can be paused. Each entry in flight holds it
/// shared, and a transfer of leadership takes it exclusively.
pub(crate) type LogWriteLock = Arc<RwLock<()>>;

/// Campaigns for leadership, and transfers it to other members.
pub(crate) struct Elections {
    local: Arc<LocalNode>,
    dialer: Dialer,
    pub(crate) campaigns: CampaignController,
    log_loss: Arc<LogLossTracker>,
    log_write_lock: LogWriteLock,
}

impl Elections {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        dialer: Dialer,
        campaigns: CampaignController,
        log_loss: Arc<LogLossTracker>,
        log_write_lock: LogWriteLock,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: Arc::clone(local),
            dialer,
            campaigns,
            log_loss,
            log_write_lock,
        })
    }
}
