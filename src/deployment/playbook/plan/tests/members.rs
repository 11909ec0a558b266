//! Tests which hosts get files and packages, and in which order.
//!
//! A plan is described as the hosts in their order, each with its changes in brackets, such as
//! `node2 [write config.yml] node1 []`. A case's `expected` is only a part of that description, or
//! of the refusal. The index of `node1` in `hosts` and `members` is 0.
//! `node1` is the leader, unless a case says otherwise.

use super::*;
use crate::directory::deployed::DeployedNode;

/// State of a host that has the package and data, but whose node is not running.
const STOPPED: &str = "package data";

/// State of a host that has data, but neither the package nor a running node.
const ONLY_DATA: &str = "data";

fn stop_third(cluster: &mut Deployment) {
    cluster.hosts[2].state = STOPPED;
}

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
        Case {
            name: "all members are healthy",
            change: |_| (),
            expected: "node2 [] node3 [] node1 []",
        },
        Case {
            name: "another node leads",
            change: |cluster| cluster.status.leader = "node2".to_owned(),
            expected: "node1 [] node3 [] node2 []",
        },
        Case {
            name: "a member is unreachable",
            change: |cluster| cluster.status.members[2].reachable = false,
            expected: "node3 [] node2 [] node1 []",
        },
        Case {
            name: "a node is stopped",
            change: stop_third,
            expected: "node3 [start] node2 [] node1 []",
        },
        Case {
            name: "a stopped node comes before an unreachable one",
            change: |cluster| {
                cluster.status.members[1].reachable = false;
                stop_third(cluster);
            },
            expected: "node3 [start] node2 [] node1 []",
        },
        Case {
            name: "a node is new",
            change: add_third,
            expected: "node1 [] node3 [install the package; write config.yml; write root.key; \
                       start]",
        },
    ]);
}

#[test]
fn secrets_go_only_to_members_and_to_unused_hosts() {
    check_table(&[
        Case {
            name: "a node was removed from the cluster",
            change: remove_third,
            expected: "refused: node3 is not a member",
        },
        Case {
            name: "the cluster has an unknown member",
            change: |cluster| cluster.status.members[2].name = "node4".to_owned(),
            expected: "refused: the directory lacks the member node4",
        },
        Case {
            name: "the inventory lacks a node",
            change: |cluster| cluster.configure("node4", ""),
            expected: "refused: the group 'kes' of the inventory has",
        },
        Case {
            name: "the hosts run another cluster",
            change: |cluster| cluster.unknown = Some(UnknownCluster::Other),
            expected: "refused: the hosts run another cluster",
        },
        Case {
            name: "the host of a new node has data",
            change: |cluster| {
                add_third(cluster);
                cluster.hosts[2].state = ONLY_DATA;
            },
            expected: "refused: the host of the new node node3 is in use",
        },
        Case {
            name: "the cluster is down, and one host is empty",
            change: |cluster| {
                cluster.make_unreachable();
                cluster.hosts[2] = InspectedHost::default();
            },
            expected: "refused: node3 gets no secrets",
        },
        Case {
            name: "the cluster is down, and a configuration is repaired",
            change: |cluster| {
                cluster.make_unreachable();
                cluster.configure("node3", "# repaired");
            },
            expected: "node3 [write config.yml; reload",
        },
        Case {
            name: "all hosts are empty, as for a new cluster",
            change: |cluster| {
                cluster.make_unreachable();
                cluster.hosts = Default::default();
            },
            expected: "node1 [install the package; write config.yml; write root.key; start]",
        },
    ]);
}

#[test]
fn installations_and_upgrades_need_a_package() {
    check_table(&[
        Case {
            name: "installed hosts need no package",
            change: |cluster| cluster.request.package.clear(),
            expected: "node1 []",
        },
        Case {
            name: "a new host without a package",
            change: |cluster| {
                add_third(cluster);
                cluster.request.package.clear();
            },
            expected: "refused: name an existing .deb",
        },
        Case {
            name: "an upgrade with a file that is no package",
            change: |cluster| {
                cluster.request.job = Job::Upgrade;
                cluster.request.package.set_file_name("deployed.json");
            },
            expected: "refused: name an existing .deb",
        },
        Case {
            name: "an upgrade with a new host",
            change: |cluster| {
                cluster.request.job = Job::Upgrade;
                add_third(cluster);
            },
            expected: "refused: run deploy.yml first",
        },
        Case {
            name: "an upgrade from before the previous release",
            change: |cluster| {
                cluster.request.job = Job::Upgrade;
                cluster.status.members[1].version = "0.10.0".to_owned();
            },
            expected: "one at a time: node2. Save a snapshot",
        },
        Case {
            name: "an upgrade ignores edited files",
            change: |cluster| {
                cluster.request.job = Job::Upgrade;
                cluster.configure("node1", "# not part of the upgrade");
            },
            expected: "node1 []",
        },
    ]);
}
