//! Tests which hosts get files and packages, and in which order.

use super::*;
use crate::directory::deployed::DeployedNode;

fn remove_third(cluster: &mut Deployment) {
    cluster.status.members.pop();
}

/// Makes `node3` a node of `kes cluster add --files-only`, with an empty host.
fn add_third(cluster: &mut Deployment) {
    remove_third(cluster);
    cluster.hosts[2] = InspectedHost::default();
    let new = DeployedNode {
        is_new: true,
        ..DeployedNode::default()
    };
    Deployed::edit(cluster.directory.path(), |deployed| {
        *deployed.node("node3") = new;
    })
    .unwrap();
}

#[test]
fn the_order_is_failed_members_then_followers_then_the_leader_then_new_nodes() {
    check_table(&[
        (|_| (), "node2 [] node3 [] node1 []"),
        (
            |cluster| cluster.status.leader = "node2".to_owned(),
            "node1 [] node3 [] node2 []",
        ),
        (
            |cluster| cluster.status.members[2].reachable = false,
            "node3 [] node2 [] node1 []",
        ),
        (
            |cluster| cluster.hosts[2].state = "package data",
            "node3 [start] node2 [] node1 []",
        ),
        (
            |cluster| {
                cluster.status.members[1].reachable = false;
                cluster.hosts[2].state = "package data";
            },
            "node3 [start] node2 [] node1 []",
        ),
        (
            add_third,
            "node1 [] node3 [install the package; write config.yml; write root.key; start]",
        ),
    ]);
}

#[test]
fn secrets_go_only_to_members_and_to_unused_hosts() {
    check_table(&[
        (remove_third, "refused: node3 is not a member"),
        (
            |cluster| cluster.status.members[2].name = "node4".to_owned(),
            "refused: the directory lacks the member node4",
        ),
        (
            |cluster| cluster.configure("node4", ""),
            "refused: the group 'kes' of the inventory has",
        ),
        (
            |cluster| cluster.unknown = Some(UnknownCluster::Other),
            "refused: the hosts run another cluster",
        ),
        (
            |cluster| {
                add_third(cluster);
                cluster.hosts[2].state = "data";
            },
            "refused: the host of the new node node3 is in use",
        ),
        (
            |cluster| {
                cluster.make_unreachable();
                cluster.hosts[2] = InspectedHost::default();
            },
            "refused: node3 gets no secrets",
        ),
        (
            |cluster| {
                cluster.make_unreachable();
                cluster.configure("node3", "# repaired");
            },
            "node3 [write config.yml; reload",
        ),
        (
            |cluster| {
                cluster.make_unreachable();
                cluster.hosts = Default::default();
            },
            "node1 [install the package; write config.yml; write root.key; start]",
        ),
    ]);
}

#[test]
fn installations_and_upgrades_need_a_package() {
    check_table(&[
        (|cluster| cluster.request.package.clear(), "node1 []"),
        (
            |cluster| {
                add_third(cluster);
                cluster.request.package.clear();
            },
            "refused: name an existing .deb",
        ),
        (
            |cluster| {
                cluster.request.job = Job::Upgrade;
                cluster.request.package.set_file_name("deployed.json");
            },
            "refused: name an existing .deb",
        ),
        (
            |cluster| {
                cluster.request.job = Job::Upgrade;
                add_third(cluster);
            },
            "refused: run deploy.yml first",
        ),
        (
            |cluster| {
                cluster.request.job = Job::Upgrade;
                cluster.configure("node1", "# not part of the upgrade");
            },
            "node1 []",
        ),
    ]);
}
