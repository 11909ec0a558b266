//! `kes cluster reset`, which moves a removed member's data directory aside so that the server can
//! join again.
//!
//! A current member must never lose its data directory, because a committed entry may depend on its
//! copy for a majority. Another server with a quorum must therefore confirm that the node is no
//! longer a member.

use std::path::{Path, PathBuf};
use std::time::Duration;

use keswick_base::text::printable::escape_path;
use keswick_client::Client;
use keswick_node::data_directory::LockedDirectory;
use keswick_wire::cluster::ClusterHealth;

use crate::failure::Failure;
use crate::terminal::output::{print_note, print_stderr};

/// Timeout for a server to confirm that the node was removed. While the whole cluster starts, it is
/// possible that no server responds, because every node may be running this command.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Moves the data directory aside once a server has confirmed that the node was removed. Returns
/// the new path, or `None` if nothing was moved.
///
/// A missing confirmation is an error, unless `if_removed` is set. That is the flag `--if-removed`,
/// with which the command keeps the directory and only prints the reason.
pub(super) async fn run(
    client: &Client,
    path: &Path,
    if_removed: bool,
) -> Result<Option<PathBuf>, Failure> {
    let Some(data) = LockedDirectory::open(path)? else {
        if !if_removed {
            print_note(&format!(
                "'{}' has no data of a node, so nothing was moved",
                path.display()
            ));
        }
        return Ok(None);
    };

    // The error of `result` is a reason to keep the directory, which `if_removed` tolerates.
    let result = match ensure_removed(client, data.node_id()).await {
        Ok(cluster_id) => {
            // A failure to lock or rename the directory is always fatal. The inner error says that
            // the data belongs to another cluster, or that its cluster could not be read.
            let moved = data.move_aside(&cluster_id).await?;
            moved.map_err(|foreign_data| foreign_data.to_string())
        }
        Err(reason) => Err(reason),
    };

    match result {
        Err(reason) if if_removed => {
            print_stderr(&format!("kept '{}': {reason}\n", escape_path(path)));
            Ok(None)
        }
        Err(reason) => Err(Failure::Refused(reason)),
        Ok(new_path) => {
            let path = escape_path(path);
            let target = escape_path(&new_path);
            print_stderr(&format!(
                "moved '{path}', the data of a removed member, to '{target}'\n"
            ));
            Ok(Some(new_path))
        }
    }
}

/// Confirms with a server that node `id` is not a member of its cluster. Returns the ID of that
/// cluster, or the reason if the server doesn't confirm it.
async fn ensure_removed(client: &Client, id: u64) -> Result<String, String> {
    let unconfirmed = |reason: &str| format!("no server confirms that it was removed: {reason}");
    let status = match tokio::time::timeout(RESPONSE_TIMEOUT, client.cluster_status()).await {
        Ok(Ok(status)) => status,
        Ok(Err(error)) => return Err(unconfirmed(&error.to_string())),
        Err(_elapsed) => return Err(unconfirmed("no answer")),
    };

    // Without a quorum, a server's member list may be outdated.
    let (ClusterHealth::Healthy | ClusterHealth::Degraded | ClusterHealth::Restoring) =
        status.health
    else {
        let health = status.health.as_str();
        return Err(unconfirmed(&format!("the cluster is '{health}'")));
    };

    let id = format!("{id:016x}");
    match status.members.iter().find(|member| member.id == id) {
        None => Ok(status.cluster_id),
        Some(member) => Err(format!(
            "'{}' is still a member of the cluster",
            member.name
        )),
    }
}
