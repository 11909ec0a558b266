//! Removes, adds and replaces members.

use std::rc::Rc;

use super::{Operator, PROCEDURE_LIMIT, log_result, outcome, releases, repeat};
use crate::cluster::Cluster;
use crate::harness::random::rng::Rng;
use crate::node::name_of;
use crate::trace;
use crate::world::files::DiskImage;
use crate::world::grpc::address_of;

impl Operator {
    /// Asks the node `at` to remove `member`, unless the cluster has only two voters.
    pub(crate) fn start_removal(&self, cluster: &Cluster, member: usize, at: usize) {
        if cluster.observer.membership().voter_ids().count() <= 2 {
            return;
        }
        self.start_command(cluster, at, async move |server| {
            let removed = if at == member {
                server.raft.membership().leave(false).await
            } else {
                server
                    .raft
                    .membership()
                    .remove(&name_of(member), false)
                    .await
            };
            log_result("remove a member", &removed);
        });
    }

    /// Takes the next step towards making a random node a voter again, by a request to the node `at`.
    pub(crate) fn start_admission(&self, cluster: &mut Cluster, at: usize, rng: &mut Rng) {
        let candidates = non_voters(cluster);
        if candidates.is_empty() {
            return;
        }

        let (node, as_voter) = (*rng.pick(&candidates), rng.chance(70));
        if cluster.nodes[node]
            .id
            .is_some_and(|id| cluster.observer.was_removed(id))
        {
            reset(cluster, node);
        }

        let token = Rc::clone(&self.command_token);
        cluster.later(rng.within(50..500), move |cluster| {
            cluster.request(at, async move |server| {
                log_result(
                    "add a member",
                    &server
                        .raft
                        .membership()
                        .admit(&name_of(node), &address_of(node), as_voter)
                        .await,
                );
                drop(token);
            });
        });
    }

    /// Makes every node a voter.
    pub(super) fn restore_members(&self, cluster: &mut Cluster) {
        repeat(cluster, PROCEDURE_LIMIT, |cluster| {
            releases::upgrade_outdated_nodes(cluster);
            for node in non_voters(cluster) {
                self.add_member(cluster, node, true)?;
            }
            match non_voters(cluster).first() {
                Some(node) => Err(format!("node{node} is not a voter")),
                None => Ok(()),
            }
        });
    }

    /// Adds `node` to the cluster. First removes a former member of that name, and empties a used data directory.
    pub(crate) fn add_member(
        &self,
        cluster: &mut Cluster,
        node: usize,
        as_voter: bool,
    ) -> Result<(), String> {
        // The cluster may have raised its feature level since the last node with the old release was removed.
        releases::upgrade_outdated_nodes(cluster);

        let at = cluster.leader().ok_or("there is no leader")?;
        let view = cluster.nodes[at]
            .server()
            .expect("a leader")
            .raft
            .local()
            .view();
        let server = cluster.nodes[node]
            .server()
            .ok_or(format!("node{node} is not running"))?;
        let (id, own_view) = (server.storage.node_id(), server.raft.local().view());
        drop(server);

        match view.member(&name_of(node)) {
            Some(member) if member.id != id => self.remove_member(cluster, node)?,
            None if own_view.term > 0 || own_view.is_member() => {
                reset(cluster, node);
                return Err(format!("node{node} is starting with an empty disk"));
            }
            _ => {}
        }

        let admitted = cluster.call(at, PROCEDURE_LIMIT, async move |server| {
            server
                .raft
                .membership()
                .admit(&name_of(node), &address_of(node), as_voter)
                .await
        });
        outcome(format_args!("add node{node}"), admitted)
    }

    pub(crate) fn remove_member(&self, cluster: &mut Cluster, node: usize) -> Result<(), String> {
        let at = cluster.leader().ok_or("there is no leader")?;
        let removed = cluster.call(at, PROCEDURE_LIMIT, async move |server| {
            server.raft.membership().remove(&name_of(node), false).await
        });
        outcome(format_args!("remove node{node}"), removed)
    }
}

fn non_voters(cluster: &Cluster) -> Vec<usize> {
    let voters: Vec<_> = cluster.observer.membership().voter_ids().collect();
    cluster
        .nodes
        .iter()
        .filter(|node| node.id.is_none_or(|id| !voters.contains(&id)))
        .map(|node| node.index)
        .collect()
}

/// Restarts a node with an empty data directory, as after `kes cluster reset`.
fn reset(cluster: &mut Cluster, node: usize) {
    trace::event(format_args!("node{node} gets an empty disk"));
    cluster.replace_disk(node, &DiskImage::EMPTY, 0);
}
