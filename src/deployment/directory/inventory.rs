//! The Ansible inventory of a directory whose nodes run on separate hosts.
//!
//! The operator may add variables to a host, so the file is edited instead of written again. The
//! entry of a removed member stays as comments that start with a [`removal_marker`], and is
//! restored if the member returns on the same host.

use std::path::Path;

use keswick_base::os::files;
use keswick_base::secret::SecretString;
use keswick_base::text::quoting::quote;
use keswick_config::edit::{self, EditError};

use super::layout::PlannedNode;
use super::node_config::NodeConfig;
use crate::DeploymentError;

/// Name of the inventory in the directory.
pub const INVENTORY_FILE: &str = "inventory.yml";

/// Where the packages install the playbooks.
const PLAYBOOKS: &str = "/usr/share/keswick/ansible";

/// Path of the section with the hosts.
const HOSTS: [&str; 2] = ["kes", "hosts"];

const HEADER: &str = "# Hosts for the playbooks. 'kes cluster add' and 'remove' keep what you add, \
                      such as 'ansible_user'.\nkes:\n  hosts:\n";

/// Name of the group with the hosts of the backup job.
pub(crate) const BACKUP_GROUP: &str = "kes_backup";

/// Name of the group with MinIO's hosts.
pub(crate) const STORE_GROUP: &str = "kes_store";

/// The change of the members for which the inventory is updated.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MemberChange<'a> {
    /// No particular member was added or removed.
    Unchanged,
    /// The member with this name gets an entry, even if it was removed before.
    Added(&'a str),
    /// The entry of the member with this name becomes comments.
    Removed(&'a str),
}

/// Returns the command that deploys `directory`. The caller must already have shell-quoted
/// `directory`.
pub fn deploy_command(directory: &str) -> String {
    playbook_command(directory, "deploy")
}

/// Returns the command that runs the playbook `name`. The caller must already have shell-quoted
/// `directory`.
pub fn playbook_command(directory: &str, name: &str) -> String {
    format!("ansible-playbook -i {directory}/{INVENTORY_FILE} {PLAYBOOKS}/{name}.yml")
}

/// Returns whether `directory` has a readable inventory with `group`.
pub fn has_group(directory: &Path, group: &str) -> bool {
    let text = files::read_text(&directory.join(INVENTORY_FILE)).unwrap_or_default();
    edit::keys(text.expose(), &[]).is_ok_and(|groups| groups.iter().any(|name| name == group))
}

/// Returns an inventory with the `nodes`, followed by the other groups of the `former` inventory.
pub(crate) fn with_nodes(
    nodes: &[PlannedNode],
    former: Option<&SecretString>,
) -> Result<SecretString, DeploymentError> {
    let entries = nodes
        .iter()
        .map(|node| entry("    ", &node.name, &node.host));
    let mut parts = vec![SecretString::new(
        HEADER.to_owned() + &entries.collect::<String>(),
    )];
    if let Some(former) = former {
        let other_groups = without_group(former, HOSTS[0])?;
        // The comments and a start of the document would stand between the groups.
        let lines = other_groups.expose().split_inclusive('\n');
        let lines = lines.filter(|line| !line.starts_with(['#', '-']));
        parts.push(SecretString::new(lines.collect()));
    }
    Ok(SecretString::new(
        parts.iter().map(SecretString::expose).collect(),
    ))
}

/// Returns the inventory `text` in which `group` has the `hosts`. Without hosts, nothing changes.
pub(crate) fn with_group(
    text: SecretString,
    group: &str,
    hosts: &[&str],
) -> Result<SecretString, DeploymentError> {
    if hosts.is_empty() {
        return Ok(text);
    }
    let entries = hosts.iter().map(|host| format!("    {}:\n", quote(host)));
    Ok(SecretString::new(format!(
        "{}\n{group}:\n  hosts:\n{}",
        without_group(&text, group)?.expose().trim_end(),
        entries.collect::<String>()
    )))
}

fn without_group(text: &SecretString, group: &str) -> Result<SecretString, DeploymentError> {
    const MARKER: &str = "#dropped# ";

    let invalid = |error| DeploymentError::Refused(format!("{INVENTORY_FILE}: {error}"));
    if edit::keys(text.expose(), &[]).map_err(invalid)? == [group] {
        return Ok(SecretString::default());
    }
    let marked = edit::comment_out(text.expose(), &[], group, MARKER).map_err(invalid)?;
    let lines = marked.expose().split_inclusive('\n');
    Ok(SecretString::new(
        lines.filter(|line| !line.starts_with(MARKER)).collect(),
    ))
}

/// Gives each node of `directory` an entry in the inventory, and turns the entry of the `removed`
/// one into comments. Creates a missing inventory. The host of a former member is not added again:
/// the playbooks would copy secrets to it, and only the operator may decide that.
///
/// Returns a warning for the operator if that fails, and `None` if it succeeds.
#[must_use]
pub fn update(directory: &Path, removed: Option<&str>) -> Option<String> {
    let change = match removed {
        Some(name) => MemberChange::Removed(name),
        None => MemberChange::Unchanged,
    };
    write_or_warn(directory, change)
}

/// Works like [`update`], and gives the node `name` an entry even if it was removed before.
pub fn add(directory: &Path, name: &str) -> Option<String> {
    write_or_warn(directory, MemberChange::Added(name))
}

/// Updates the inventory, and returns a warning if that fails. A warning is enough, because the
/// playbooks reject an outdated inventory.
fn write_or_warn(directory: &Path, change: MemberChange<'_>) -> Option<String> {
    let path = directory.join(INVENTORY_FILE);
    match write(directory, &path, change) {
        Ok(()) => None,
        Err(error) => Some(format!(
            "update the hosts in {} yourself: {error}",
            path.display()
        )),
    }
}

/// Updates the inventory at `path` for the nodes of `directory`.
fn write(directory: &Path, path: &Path, change: MemberChange<'_>) -> Result<(), DeploymentError> {
    let mut hosts = Vec::new();
    for config in NodeConfig::read_all(directory)? {
        match config.node() {
            // A node without a `home` is a service on its own host.
            Ok(node) if node.home.is_none() => hosts.push((config.name(), node.host)),
            // Only a directory whose nodes are all services on separate hosts has an inventory.
            _ => return Ok(()),
        }
    }

    let old = if files::exists(path)? {
        Some(files::read_text(path)?)
    } else {
        None
    };
    let mut text = old.clone().unwrap_or_else(|| {
        let entries = hosts.iter().map(|(name, host)| entry("    ", name, host));
        SecretString::new(HEADER.to_owned() + &entries.collect::<String>())
    });

    for (name, host) in &hosts {
        let was_removed = text.expose().contains(&removal_marker(name));
        let stays_removed = was_removed && change != MemberChange::Added(name.as_str());
        let result = if change == MemberChange::Removed(name.as_str()) {
            edit::comment_out(text.expose(), &HOSTS, name, &removal_marker(name))
        } else if stays_removed {
            continue;
        } else {
            with_host(text, name, host)
        };
        text = result.map_err(|error| DeploymentError::Refused(error.to_string()))?;
    }

    if old.is_none_or(|old| old.expose() != text.expose()) {
        files::replace_or_create(path, text.expose())?;
    }
    Ok(())
}

/// Returns the inventory `text` with an entry for the node `name`. An existing entry is unchanged.
fn with_host(text: SecretString, name: &str, host: &str) -> Result<SecretString, EditError> {
    let listed_nodes = edit::keys(text.expose(), &HOSTS)?;
    if listed_nodes.iter().any(|listed| listed == name) {
        return Ok(text);
    }
    if let Some(restored) = restore_former_entry(&text, name, host) {
        return Ok(restored);
    }

    // A former entry for another host stays as plain comments, and is never restored.
    let unmarked = SecretString::new(text.expose().replace(&removal_marker(name), "# "));
    insert_entry(&unmarked, name, host)
}

/// Returns the inventory `text` with the former entry of the node `name` uncommented, so that the
/// node gets the operator's variables back. Returns `None` unless there is such an entry for
/// `host`.
fn restore_former_entry(text: &SecretString, name: &str, host: &str) -> Option<SecretString> {
    let restored = SecretString::new(text.expose().replace(&removal_marker(name), ""));
    let variables = edit::settings(restored.expose(), &[HOSTS[0], HOSTS[1], name]).ok()?;

    // The operator may have moved the host name from `ansible_host` to another variable, so accept
    // it in any variable.
    let is_for_host = variables.iter().any(|(_, value)| value == host);
    is_for_host.then_some(restored)
}

/// Returns the inventory `text` with a new entry for the node `name` on `host`.
fn insert_entry(text: &SecretString, name: &str, host: &str) -> Result<SecretString, EditError> {
    const PLACEHOLDER: &str = "(new host)";

    // `edit::set` finds the position and the indentation, but writes only single values. So let it
    // write the line `<name>: <placeholder>`, and replace that line with the entry.
    let with_placeholder = edit::set(text.expose(), &HOSTS, name, PLACEHOLDER)?;
    let lines =
        with_placeholder
            .expose()
            .split_inclusive('\n')
            .map(|line| match line.split_once(name) {
                Some((indent, rest)) if rest.contains(PLACEHOLDER) => entry(indent, name, host),
                _ => line.to_owned(),
            });
    Ok(SecretString::new(lines.collect()))
}

/// Returns the YAML lines for the node `name` on `host`, each of which starts with `indent`.
fn entry(indent: &str, name: &str, host: &str) -> String {
    format!(
        "{indent}{}:\n{indent}  ansible_host: {}\n",
        quote(name),
        quote(host)
    )
}

/// Returns the start of the comments with the entry of the removed member `name`.
fn removal_marker(name: &str) -> String {
    format!("#removed-{name}# ")
}
