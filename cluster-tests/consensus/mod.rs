//! Tests of clusters that start, change their members and are upgraded.

mod cluster;
mod membership;
mod new_cluster;
mod single_node;
mod sites;
mod takeover_changes;
mod unreachable_members;
mod upgrades;
mod without_quorum;
