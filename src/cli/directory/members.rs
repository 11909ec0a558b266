//! Keeps a directory's lists of members current: `cluster.members`, `admin.env` and the inventory.
//! The files of a removed member stay, because a local node has its data and audit log there.

use std::path::Path;

use keswick_base::secret::SecretString;
use keswick_wire::cluster::MemberStatus;

use super::deployed::Deployed;
use super::node_config::NodeConfig;
use super::{ADMIN_ENVIRONMENT, REMOVED_MARKER, inventory};
use crate::environment_file::with_server;
use crate::failure::Failure;
use crate::files;
use crate::terminal::output::print_labeled_error;

/// Adds `node` to the lists of `directory`.
pub(crate) fn list(directory: &Path, node: &NodeConfig) -> Result<(), Failure> {
    let address = node.cluster_address().unwrap_or_default();
    let setting = format!("cluster.members.{}", node.name());
    edit_others(directory, node, |other| other.set(&setting, &address))?;

    files::remove(&node.directory.join(REMOVED_MARKER))?;
    edit_servers(directory, node, true)?;
    inventory::update(directory, None);
    Ok(())
}

/// Removes `node` from the lists of `directory`. `remaining` are the members of the cluster.
pub(crate) fn unlist(
    directory: &Path,
    node: &NodeConfig,
    remaining: &[MemberStatus],
) -> Result<(), Failure> {
    let name = node.name();
    edit_others(directory, node, |other| {
        other.add_missing_members(remaining)?;
        other.retain_members(|member| member != name)
    })?;

    edit_servers(directory, node, false)?;
    inventory::update(directory, Some(&name));
    Deployed::edit(directory, |deployed| drop(deployed.nodes.remove(&name)))?;

    let note = "This member was removed. 'kes cluster add' or 'join' uses its files again.\n";
    Ok(files::replace_or_create(
        &node.directory.join(REMOVED_MARKER),
        note,
    )?)
}

/// Changes the configurations of all nodes but `node`. Writes none unless all can be changed.
fn edit_others(
    directory: &Path,
    node: &NodeConfig,
    change: impl FnMut(&mut NodeConfig) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut others = NodeConfig::read_all(directory)?;
    others.retain(|other| other.directory != node.directory);
    others.iter_mut().try_for_each(change)?;
    others.iter().try_for_each(NodeConfig::save)
}

fn edit_servers(directory: &Path, node: &NodeConfig, is_listed: bool) -> Result<(), Failure> {
    let url = node.node()?.url();
    let path = directory.join(ADMIN_ENVIRONMENT);
    let old = files::read_text(&path)?;

    match with_server(old.expose(), &url, is_listed).map(SecretString::new) {
        Some(new) if new.expose() == old.expose() => {}
        Some(new) => files::rewrite(&path, new.expose())?,
        None => {
            let step = match is_listed {
                true => format!("add {url} to"),
                false => format!("remove {url} from"),
            };
            print_labeled_error(
                "WARNING:",
                &format!("{step} KES_SERVER in {}", path.display()),
            );
        }
    }
    Ok(())
}
