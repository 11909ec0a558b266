//! Checks the hosts against the members of the cluster, so that secrets go only to members, and to
//! unused hosts that are being installed.
//!
//! The [deployment directory](crate::directory) records a node as new from the start of its
//! installation until it has joined the cluster.

use keswick_wire::cluster::ClusterStatus;

use crate::DeploymentError;
use crate::directory::node_config::NodeConfig;
use crate::directory::refused;
use crate::directory::running_cluster::UnknownCluster;
use crate::playbook::host::Host;
use crate::playbook::nodes::Nodes;

/// Checks that no new node that has yet to join would be installed on a host that is in use.
pub(super) fn check_new_hosts(
    hosts: &[Host<'_>],
    status: &ClusterStatus,
) -> Result<(), DeploymentError> {
    for host in hosts {
        let is_joining = host.record.is_new && status.member(&host.name).is_none();
        if is_joining {
            check_free_for_new_node(host)?;
        }
    }
    Ok(())
}

fn check_free_for_new_node(host: &Host<'_>) -> Result<(), DeploymentError> {
    if host.is_free_for_new_node() {
        return Ok(());
    }

    let name = &host.name;
    Err(refused(&format!(
        "the host of the new node {name} is in use: it has files that this directory has not \
         deployed. If it is the right host, stop its node, and move the content of /etc/kes and \
         /var/lib/kes away"
    )))
}

/// Checks that `host` has no node of another directory, if this one awaits a restore. Its files
/// lack the cluster's ID and the AWS KMS API, so not even `kes_keep` may give them to such a node.
pub(super) fn check_free_for_restore(host: &Host<'_>) -> Result<(), DeploymentError> {
    if !host.has_data || host.conflicts().is_empty() {
        return Ok(());
    }

    Err(refused(&format!(
        "{} has the data of a former node, which may have newer keys than the backup; see \
         repair/recovery.md. To restore anyway, stop the nodes for good, and move the content of \
         /var/lib/kes to a folder that you keep",
        host.name
    )))
}

/// Checks that the directory has an active node for each member of the cluster.
fn check_no_member_is_missing(
    nodes: &Nodes<'_>,
    status: &ClusterStatus,
) -> Result<(), DeploymentError> {
    let removed = NodeConfig::read_removed(nodes.directory);
    for member in &status.members {
        let name = &member.name;
        let is_member = |node: &NodeConfig| node.name() == *name;
        if nodes.configs.iter().any(is_member) {
            continue;
        }

        let problem = if removed.iter().any(is_member) {
            format!(
                "the directory marks the member {name} as removed; run 'kes cluster add \
                 --files-only {name}'"
            )
        } else {
            format!(
                "the directory lacks the member {name}; use its latest copy, or copy that node's \
                 files into it, and run 'kes cluster save-id'"
            )
        };
        return Err(refused(&problem));
    }
    Ok(())
}

/// Checks that secrets go only to members, and to unused hosts that are being installed. Also
/// updates which nodes count as new.
pub(super) fn check_members(
    nodes: &Nodes<'_>,
    hosts: &mut [Host<'_>],
    cluster: &Result<ClusterStatus, UnknownCluster>,
) -> Result<(), DeploymentError> {
    if let Ok(status) = cluster {
        check_no_member_is_missing(nodes, status)?;
    }

    // Dead hosts are not inspected, so each of them may have data.
    let no_host_has_data =
        nodes.dead.is_empty() && hosts.iter().all(|host| !host.has_data && !host.is_running);
    for host in hosts {
        match cluster {
            Ok(status) => check_host_of_running_cluster(host, status)?,
            Err(UnknownCluster::Other) => return Err(refused("the hosts run another cluster")),
            // Without a `cluster.id`, this is a new cluster, and all its nodes are new. With an ID,
            // the cluster has existed before, and its nodes wait for their data disks instead.
            Err(_) if no_host_has_data => {
                if !host.config.has("cluster.id") {
                    host.record.is_new = true;
                }
            }
            Err(reason) => check_host_of_unknown_cluster(host, reason)?,
        }
    }
    Ok(())
}

/// Checks that the node of `host` is a member, or that the host is free for a new node. A node
/// stops being new once it is a voter, or a learner if it was added as one.
fn check_host_of_running_cluster(
    host: &mut Host<'_>,
    status: &ClusterStatus,
) -> Result<(), DeploymentError> {
    let name = &host.name;
    let member = status.member(name);
    if member.is_some() {
        if host.record.has_joined(member) {
            host.record.is_new = false;
        }
        return Ok(());
    }

    if host.record.is_new {
        return check_free_for_new_node(host);
    }
    Err(refused(&format!(
        "{name} is not a member. If it was removed, run 'kes cluster remove --if-exists {name}'. \
         To add it, run 'kes cluster add --files-only {name}'"
    )))
}

/// Checks that `host` is free for a new node, or gets only files that a repair may need. `reason`
/// says why the members of the cluster are unknown.
fn check_host_of_unknown_cluster(
    host: &Host<'_>,
    reason: &UnknownCluster,
) -> Result<(), DeploymentError> {
    if host.record.is_new {
        return check_free_for_new_node(host);
    }
    if host.changes().iter().all(|file| host.is_repair_file(file)) {
        return Ok(());
    }

    let name = &host.name;
    Err(refused(&format!(
        "{name} gets no secrets while it is unknown whether it is a member: {reason}. Start and \
         unseal the nodes that have their data. Only if that data is lost, see guide/restore.md"
    )))
}
