//! Keeps the lists of members current in a directory of `kes init`, which has one folder for each
//! node. The lists are each node's setting `cluster.members`, `KES_SERVER` in `admin.env`, and the
//! Ansible inventory.
//!
//! The folder of a removed member is only marked, and stays: a node that runs on this machine has
//! its data and audit log there.

use std::path::Path;

use keswick_base::os::files;
use keswick_base::secret::SecretString;
use keswick_wire::cluster::MemberStatus;

use super::certificates::{CERTIFICATE_FILE, read_certificates};
use super::deployed::Deployed;
use super::key_pairs::is_from_dropped_authority;
use super::node_config::NodeConfig;
use super::running_cluster::{RunningCluster, UserCredentials, Verification};
use super::{ADMIN_ENVIRONMENT, REMOVAL_FILE, inventory};
use crate::DeploymentError;
use crate::environment_file::with_server;

/// Adds `node` to the lists of `directory`, and deletes its removal file, if it has one.
pub fn add_to_lists(
    directory: &Path,
    node: &NodeConfig,
    warnings: &mut Vec<String>,
) -> Result<(), DeploymentError> {
    add_to_lists_except_inventory(directory, node, warnings)?;
    warnings.extend(inventory::add(directory, &node.name()));
    Ok(())
}

/// Works like [`add_to_lists`], but leaves the Ansible inventory unchanged, so that the playbooks
/// don't start to deploy to the node's host.
pub fn add_to_lists_except_inventory(
    directory: &Path,
    node: &NodeConfig,
    warnings: &mut Vec<String>,
) -> Result<(), DeploymentError> {
    let address = node.cluster_address().unwrap_or_default();
    let setting = format!("cluster.members.{}", node.name());
    edit_others(directory, node, |other| other.set(&setting, &address))?;

    files::remove(&node.directory.join(REMOVAL_FILE))?;
    edit_servers(directory, node, /* should_be_listed */ true, warnings)?;

    let chain = read_certificates(&node.directory.join(CERTIFICATE_FILE));
    if chain.is_ok_and(|chain| is_from_dropped_authority(directory, node, &chain)) {
        let name = node.name();
        let warning =
            format!("clients reject the certificate of {name}; run 'kes cert renew {name}'");
        warnings.push(warning);
    }
    Ok(())
}

/// Returns the nodes that `directory` marks as removed, but that are members of the running
/// cluster. Returns `None` or an empty list if no such node is known.
pub async fn find_rejoined(directory: &Path, user: UserCredentials) -> Option<Vec<NodeConfig>> {
    let removed_nodes = NodeConfig::read_removed(directory);
    if removed_nodes.is_empty() {
        return None;
    }

    let listed_nodes = NodeConfig::read_all(directory).ok()?;
    let cluster =
        RunningCluster::of_directory(directory, &listed_nodes, user, Verification::Required)
            .await
            .ok()?;
    if !cluster.status.has_quorum() {
        return None;
    }

    let mut returned = removed_nodes
        .into_iter()
        .filter(|node| cluster.has_member(node))
        .collect::<Vec<_>>();
    if returned.is_empty() {
        return None;
    }

    // The member that has responded may be a follower that doesn't know of a recent removal yet, so
    // query the leader too. The leader may itself be a returned member with a certificate that
    // clients no longer trust, so skip the verification. That is safe, because this response can
    // only shorten the list.
    let leader_config = listed_nodes
        .into_iter()
        .chain(returned.iter().cloned())
        .filter(|node| node.name() == cluster.status.leader)
        .collect::<Vec<_>>();
    let leader =
        RunningCluster::of_directory(directory, &leader_config, user, Verification::Skipped)
            .await
            .ok()?;
    returned.retain(|node| leader.has_member(node));
    Some(returned)
}

/// Removes `node` from the lists of `directory`, and marks it as removed. `remaining` are the
/// members of the cluster. If a node's `cluster.members` setting lacks one of them, it is added.
pub fn remove_from_lists(
    directory: &Path,
    node: &NodeConfig,
    remaining: &[MemberStatus],
    warnings: &mut Vec<String>,
) -> Result<(), DeploymentError> {
    let name = node.name();
    edit_others(directory, node, |other| {
        other.add_missing_members(remaining)?;
        other.retain_members(|member| member != name)
    })?;

    edit_servers(directory, node, /* should_be_listed */ false, warnings)?;
    warnings.extend(inventory::update(directory, /* removed */ Some(&name)));
    Deployed::edit(directory, |deployed| deployed.record_removal(&name))?;

    let note = "This member was removed. 'kes cluster add' or 'join' uses its files again.\n";
    Ok(files::replace_or_create(
        &node.directory.join(REMOVAL_FILE),
        note,
    )?)
}

/// Changes the configurations of all nodes but `node`. Writes none unless all can be changed.
fn edit_others(
    directory: &Path,
    node: &NodeConfig,
    change: impl FnMut(&mut NodeConfig) -> Result<(), DeploymentError>,
) -> Result<(), DeploymentError> {
    let mut others = NodeConfig::read_all(directory)?;
    others.retain(|other| other.directory != node.directory);
    others.iter_mut().try_for_each(change)?;
    others.iter().try_for_each(NodeConfig::save)
}

/// Adds the URL of `node` to `KES_SERVER` in `admin.env` if `should_be_listed`, and otherwise
/// removes it. If the user has edited that line beyond a plain list, only adds a warning.
fn edit_servers(
    directory: &Path,
    node: &NodeConfig,
    should_be_listed: bool,
    warnings: &mut Vec<String>,
) -> Result<(), DeploymentError> {
    let url = node.node()?.url();
    let path = directory.join(ADMIN_ENVIRONMENT);
    let old = files::read_text(&path)?;

    match with_server(old.expose(), &url, should_be_listed).map(SecretString::new) {
        Some(new) if new.expose() == old.expose() => {}
        Some(new) => files::rewrite(&path, new.expose())?,
        None => {
            let step = if should_be_listed {
                format!("add {url} to")
            } else {
                format!("remove {url} from")
            };
            warnings.push(format!("{step} KES_SERVER in {}", path.display()));
        }
    }
    Ok(())
}
