//! Finds the directory of `kes init` that the user works with, and adds members that have rejoined
//! the cluster to its [node lists](keswick_deployment::directory).
//!
//! The user loads a directory by sourcing its `admin.env`. That sets `KES_CA_FILE` to a file in the
//! directory, by which later commands find it.

use std::path::{Path, PathBuf};

use keswick_base::os::support::require_unix;
use keswick_deployment::directory::members::{add_to_lists_except_inventory, find_rejoined};
use keswick_deployment::directory::node_config::NodeConfig;
use keswick_deployment::directory::{ADMIN_ENVIRONMENT, DEFAULT_DIRECTORY, node_directories};

use crate::args::flags::ConnectionFlags;
use crate::connect::{self, Connection, credentials_without_prompt};
use crate::failure::Failure;
use crate::terminal::output::{print_labeled_error, print_note, with_warnings};

/// Name of the feature in the error of [`require_unix`]: only Unix can change such a directory.
pub(crate) const WRITE_FEATURE: &str = "writing the directory of 'kes init'";

/// Returns `explicit_path`, or else the directory of the loaded `admin.env`, or else `kes-cluster`.
/// Returns `None` if there is no such directory, and fails only for an invalid `explicit_path`.
pub(crate) fn find(explicit_path: Option<&Path>) -> Result<Option<PathBuf>, Failure> {
    if let Some(explicit_path) = explicit_path {
        node_directories(explicit_path)?;
        return Ok(Some(explicit_path.to_owned()));
    }

    let loaded_path = connect::ca_file().and_then(|file| Some(file.parent()?.to_owned()));
    let mut candidates = loaded_path.into_iter().chain([DEFAULT_DIRECTORY.into()]);
    Ok(candidates
        .find(|path| path.join(ADMIN_ENVIRONMENT).is_file() && node_directories(path).is_ok()))
}

/// Finds the nodes that `directory` marks as removed, but that have joined the cluster again
/// without updating the directory. Writes them back into its lists, and returns them. A failed
/// write only causes a warning.
///
/// Changes nothing unless the leader confirms their membership. Never changes the Ansible inventory
/// in the directory, and does nothing on Windows.
pub(crate) async fn add_rejoined_to_lists(directory: &Path) -> Vec<NodeConfig> {
    if require_unix(WRITE_FEATURE).is_err() {
        return Vec::new();
    }

    let rejoined_nodes = Box::pin(find_rejoined(directory, credentials_without_prompt))
        .await
        .unwrap_or_default();
    for node in &rejoined_nodes {
        let name = node.name();
        let path = directory.display();
        // Write the node into all lists except the Ansible inventory of hosts.
        match with_warnings(|warnings| add_to_lists_except_inventory(directory, node, warnings)) {
            Ok(()) => print_note(&format!(
                "{name} is a member again: updated '{path}'; load its {ADMIN_ENVIRONMENT} again"
            )),
            Err(error) => print_labeled_error(
                "WARNING:",
                &format!("failed to list the member {name} in '{path}': {error}"),
            ),
        }
    }
    rejoined_nodes
}

/// Builds a client from `flags` and the environment, for a command that must reach every member.
///
/// An `admin.env` that was loaded earlier lacks the members that have rejoined since. They are
/// added to the client, and also to the directory's lists. Servers that the user has named with
/// `--server` are never extended.
pub(crate) async fn connect_to_all(flags: &ConnectionFlags) -> Result<Connection, Failure> {
    let mut connection = connect::connect(flags)?;
    let Some(directory) = find(None)? else {
        return Ok(connection);
    };
    if flags.server.is_some() {
        return Ok(connection);
    }

    let endpoints = connection.client.endpoints();
    // `read_all` leaves out the nodes that are marked as removed, and so the rejoined ones.
    let directory_urls = urls_of(&NodeConfig::read_all(&directory).unwrap_or_default());
    // If the client lacks a node of the directory, the user has selected only some nodes or another
    // cluster. Keep that selection.
    if !directory_urls.iter().all(|url| endpoints.contains(url)) {
        return Ok(connection);
    }

    let mut rejoined_urls = urls_of(&add_rejoined_to_lists(&directory).await);
    rejoined_urls.retain(|url| !endpoints.contains(url));
    if !rejoined_urls.is_empty() {
        connection = connect::connect(&ConnectionFlags {
            server: Some([endpoints, &rejoined_urls].concat().join(",")),
            insecure: flags.insecure,
        })?;
    }
    Ok(connection)
}

/// Returns the URL at which clients reach each node. Skips a configuration without a valid address.
fn urls_of(configs: &[NodeConfig]) -> Vec<String> {
    configs
        .iter()
        .filter_map(|config| config.node().ok())
        .map(|placement| placement.url())
        .collect()
}
