//! Finds the directory of `kes init` that the user works with, and the members that it has missed.

use std::path::{Path, PathBuf};

use keswick_base::os::support::require_unix;
use keswick_deployment::directory::members::{find_returned, list_without_host};
use keswick_deployment::directory::node_config::NodeConfig;
use keswick_deployment::directory::{ADMIN_ENVIRONMENT, DEFAULT_DIRECTORY, node_directories};

use crate::args::flags::ConnectionFlags;
use crate::connect::{self, Connection, credentials_without_prompt};
use crate::failure::Failure;
use crate::terminal::output::{print_labeled_error, print_note, with_warnings};

/// Names a change of such a directory for [`require_unix`].
pub(crate) const CHANGE: &str = "writing the directory of 'kes init'";

/// Returns the `given` directory, or else the one of the loaded `admin.env`, or else `kes-cluster`.
/// Returns `None` if there is none, and fails only for a `given` one.
pub(crate) fn find(given: Option<&Path>) -> Result<Option<PathBuf>, Failure> {
    if let Some(given) = given {
        node_directories(given)?;
        return Ok(Some(given.to_owned()));
    }

    let loaded = connect::ca_file().and_then(|file| Some(file.parent()?.to_owned()));
    let mut candidates = loaded.into_iter().chain([DEFAULT_DIRECTORY.into()]);
    Ok(candidates
        .find(|path| path.join(ADMIN_ENVIRONMENT).is_file() && node_directories(path).is_ok()))
}

/// Lists the nodes again that `directory` marks as removed, but that have joined without it, and
/// returns them. Changes nothing unless the leader confirms that, and never the inventory.
pub(crate) async fn list_returned(directory: &Path) -> Vec<NodeConfig> {
    if require_unix(CHANGE).is_err() {
        return Vec::new();
    }

    let returned = Box::pin(find_returned(directory, credentials_without_prompt))
        .await
        .unwrap_or_default();
    for node in &returned {
        let name = node.name();
        let path = directory.display();
        match with_warnings(|warnings| list_without_host(directory, node, warnings)) {
            Ok(()) => print_note(&format!(
                "{name} is a member again: updated '{path}'; load its {ADMIN_ENVIRONMENT} again"
            )),
            Err(error) => print_labeled_error(
                "WARNING:",
                &format!("failed to list the member {name} in '{path}': {error}"),
            ),
        }
    }
    returned
}

/// Connects as `flags` say. If the servers are those of the usual directory, adds the members that
/// [`list_returned`] finds.
pub(crate) async fn connect_to_all(flags: &ConnectionFlags) -> Result<Connection, Failure> {
    let mut connection = connect::connect(flags)?;
    let Some(directory) = find(None)?.filter(|_| flags.server.is_none()) else {
        return Ok(connection);
    };

    let urls_of = |nodes: Vec<NodeConfig>| {
        nodes
            .iter()
            .flat_map(NodeConfig::node)
            .map(|node| node.url())
            .collect::<Vec<_>>()
    };
    let given = connection.client.endpoints();
    let listed = urls_of(NodeConfig::read_all(&directory).unwrap_or_default());
    if !listed.iter().all(|url| given.contains(url)) {
        return Ok(connection);
    }

    let mut returned = urls_of(list_returned(&directory).await);
    returned.retain(|url| !given.contains(url));
    if !returned.is_empty() {
        connection = connect::connect(&ConnectionFlags {
            server: Some([given, &returned].concat().join(",")),
            insecure: flags.insecure,
        })?;
    }
    Ok(connection)
}
