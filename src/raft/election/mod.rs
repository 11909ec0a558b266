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

use crate::election::campaign::CampaignController;
use crate::election::log_loss::LogLossTracker;
use crate::local_node::LocalNode;
use crate::requests::actor::Proposer;
use crate::transport::dial::Dialer;

/// Campaigns for leadership, and transfers it to other members.
pub(crate) struct Elections {
    local: Arc<LocalNode>,
    dialer: Dialer,
    pub(crate) campaigns: CampaignController,
    log_loss: Arc<LogLossTracker>,
    proposer: Proposer,
}

impl Elections {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        dialer: Dialer,
        campaigns: CampaignController,
        log_loss: Arc<LogLossTracker>,
        proposer: Proposer,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: Arc::clone(local),
            dialer,
            campaigns,
            log_loss,
            proposer,
        })
    }
}
