//! Decides which node leads: campaigns, and transfers of leadership.

pub(crate) mod campaign;
pub(crate) mod disk_space;
pub(crate) mod leadership_loss;
pub(crate) mod leadership_transfer;
pub(crate) mod log_loss;
pub(crate) mod pre_vote;
