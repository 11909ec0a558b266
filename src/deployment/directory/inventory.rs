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

/// Returns the command that deploys `directory`, which is quoted for a shell.
pub fn deploy_command(directory: &str) -> String {
    playbook_command(directory, "deploy")
}

/// Returns the command that runs the playbook `name` for `directory`, which is quoted for a shell.
pub fn playbook_command(directory: &str, name: &str) -> String {
    format!("ansible-playbook -i {directory}/{INVENTORY_FILE} {PLAYBOOKS}/{name}.yml")
}

/// Gives each node of `directory` an entry in the inventory, and turns the entry of the `removed`
/// one into comments. Creates a missing inventory. The host of a former member is not added again:
/// the playbooks would copy secrets to it, and only the operator may decide that.
///
/// Returns a warning if that fails.
#[must_use]
pub fn update(directory: &Path, removed: Option<&str>) -> Option<String> {
    write_or_warn(directory, removed, None)
}

/// Works like [`update`], and gives the node `name` an entry even if it was removed before.
pub fn add(directory: &Path, name: &str) -> Option<String> {
    write_or_warn(directory, None, Some(name))
}

/// Updates the inventory. A failure is only a warning, because the playbooks reject an outdated
/// inventory.
fn write_or_warn(directory: &Path, removed: Option<&str>, added: Option<&str>) -> Option<String> {
    let path = directory.join(INVENTORY_FILE);
    let error = write(directory, &path, removed, added).err()?;
    Some(format!(
        "update the hosts in {} yourself: {error}",
        path.display()
    ))
}

/// Updates the inventory at `path`. `removed` names a member whose entry becomes a comment, and
/// `added` names a member that gets an entry even if it was removed before.
fn write(
    directory: &Path,
    path: &Path,
    removed: Option<&str>,
    added: Option<&str>,
) -> Result<(), DeploymentError> {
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
        let stays_removed = was_removed && added != Some(name.as_str());
        let result = if removed == Some(name.as_str()) {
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
    const PLACEHOLDER: &str = "(new host)";

    if edit::keys(text.expose(), &HOSTS)?
        .iter()
        .any(|key| key == name)
    {
        return Ok(text);
    }

    // Uncomment a former entry of the node. Keep the result if the entry names the same host, so
    // that the node gets the operator's variables back.
    let restored = SecretString::new(text.expose().replace(&removal_marker(name), ""));
    let variables = edit::settings(restored.expose(), &[HOSTS[0], HOSTS[1], name]);
    if variables.is_ok_and(|variables| variables.iter().any(|(_, value)| value == host)) {
        return Ok(restored);
    }

    // Leave any former entry as a plain comment. `edit::set` writes only single values, so set a
    // placeholder, and replace its line with the entry.
    let text = SecretString::new(text.expose().replace(&removal_marker(name), "# "));
    let text = edit::set(text.expose(), &HOSTS, name, PLACEHOLDER)?;
    let lines = text
        .expose()
        .split_inclusive('\n')
        .map(|line| match line.split_once(name) {
            Some((indent, value)) if value.contains(PLACEHOLDER) => entry(indent, name, host),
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
