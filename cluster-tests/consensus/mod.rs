//! Tests of clusters that start, change their members and are upgraded.

pub(crate) mod cluster;
pub(crate) mod membership;
pub(crate) mod new_cluster;
pub(crate) mod single_node;
pub(crate) mod sites;
mod takeover_changes;
pub(crate) mod unreachable_members;
pub(crate) mod upgrades;
pub(crate) mod without_quorum;
