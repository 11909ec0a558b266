//! Upgrades and downgrades nodes.

use super::{Operator, log_result};
use crate::cluster::Cluster;
use crate::harness::random::rng::Rng;
use crate::plan::{NEW_RELEASE, OLD_RELEASE};
use crate::trace;
use crate::world::timeline::now;

impl Operator {
    /// Upgrades one node after the other, and then sometimes raises the feature level.
    pub(crate) fn start_upgrade(&self, cluster: &mut Cluster, rng: &mut Rng) {
        let mut delay = 0;
        for node in 0..cluster.nodes.len() {
            cluster.later(delay, move |cluster| install(cluster, node, NEW_RELEASE));
            delay += rng.within(300..2000);
        }
        if rng.chance(50) {
            let at = rng.below(cluster.nodes.len());
            cluster.later(delay, move |cluster| {
                cluster.request(at, async |server| {
                    log_result("raise the level", &server.admin.raise_level().await);
                });
            });
        }
    }

    /// Downgrades a node, even if the cluster's feature level has already been raised.
    pub(crate) fn downgrade(&self, cluster: &mut Cluster, node: usize) {
        install(cluster, node, OLD_RELEASE);
    }

    /// Installs the new release on a node and restarts it.
    pub(crate) fn upgrade(&self, cluster: &mut Cluster, node: usize) {
        install(cluster, node, NEW_RELEASE);
    }
}

fn install(cluster: &mut Cluster, node: usize, release: u32) {
    if cluster.nodes[node].release != release {
        trace::event(format_args!(
            "node{node} gets the release with level {release}"
        ));
        (
            cluster.nodes[node].release,
            cluster.nodes[node].installed_at,
        ) = (release, now());
        cluster.stop(node, 0);
    }
}

/// Upgrades the nodes whose release is too old for the cluster, as their logs demand.
pub(super) fn upgrade_outdated_nodes(cluster: &mut Cluster) {
    let has_halted = |node: &crate::node::Node| {
        node.server()
            .is_some_and(|server| server.raft.local().is_outdated())
    };
    if cluster.observer.state().level() == NEW_RELEASE || cluster.nodes.iter().any(has_halted) {
        for node in 0..cluster.nodes.len() {
            install(cluster, node, NEW_RELEASE);
        }
    }
}
