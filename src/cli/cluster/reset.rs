//! `kes cluster reset`, which moves a removed member's data directory aside so that the server can
//! join again.
//!
//! A current member must never lose its data directory, because a committed entry may depend on its
//! copy for a majority. Another server with a quorum must therefore confirm that the node is no
//! longer a member.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use keswick_base::os::os_error;
use keswick_client::Client;
use keswick_storage::{DataDir, DirError, NodeId, NoopDiskHooks, OpenError, Storage};
use keswick_wire::cluster::ClusterHealth;

use crate::failure::Failure;
use crate::terminal::output::print_stderr;

/// Timeout for a server to confirm that the node was removed. No server may respond when the whole
/// cluster is starting, because every node may be running this command.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Moves the data directory aside once a server has confirmed that the node was removed. Without
/// confirmation, returns an error, or only prints a note if `if_removed` is set. Returns the new
/// path, or `None` if nothing was moved.
pub(super) async fn run(
    client: &Client,
    path: &Path,
    if_removed: bool,
) -> Result<Option<PathBuf>, Failure> {
    // Check first, because `DataDir::open` would initialize a new data directory.
    match path.join("node.json").try_exists() {
        Ok(true) => {}
        Ok(false) => return Ok(None),
        Err(error) => return Err(Failure::Refused(os_error::describe("read", path, &error))),
    }

    let data = DataDir::open(path).map_err(|error| Failure::Refused(error.to_string()))?;
    let (removed, _lock) = match ensure_removed(client, data.node_id()).await {
        Ok(cluster_id) => {
            drop(data);
            let is_own = ensure_same_cluster(path, &cluster_id).await;
            (
                is_own,
                DataDir::open(path).map_err(|error| Failure::Refused(error.to_string()))?,
            )
        }
        Err(reason) => (Err(reason), data),
    };

    match removed {
        Err(reason) if if_removed => {
            print_stderr(&format!("kept '{}': {reason}\n", path.display()));
            Ok(None)
        }
        Err(reason) => Err(Failure::Refused(reason)),
        Ok(()) => {
            let kept = move_aside(path).map_err(|error| {
                let path = path.display();
                let reason = os_error::reason(&error);
                Failure::Refused(format!(
                    "failed to move '{path}': {reason}; move what is in it elsewhere"
                ))
            })?;

            let path = path.display();
            let shown = kept.display();
            print_stderr(&format!(
                "moved '{path}', the data of a removed member, to '{shown}'\n"
            ));
            Ok(Some(kept))
        }
    }
}

/// Returns whether a server is running with the data directory at `path`.
pub(super) fn is_in_use(path: &Path) -> bool {
    path.join("node.json").exists() && matches!(DataDir::open(path), Err(DirError::InUse { .. }))
}

/// Confirms with a server that node `id` is not a member of its cluster. Returns the ID of that
/// cluster, or the reason if the server doesn't confirm it.
async fn ensure_removed(client: &Client, id: NodeId) -> Result<String, String> {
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

/// Checks that the data directory at `path` doesn't belong to another cluster than `cluster_id`. A
/// node is not a member of any other cluster either.
async fn ensure_same_cluster(path: &Path, cluster_id: &str) -> Result<(), String> {
    let storage = match Storage::open(path, Arc::new(NoopDiskHooks)) {
        Ok(storage) => storage,
        // No node can start with a damaged database. It is only renamed, so `kes cluster recover`
        // can still read it.
        Err(OpenError::Unusable { .. } | OpenError::Untrustworthy { .. }) => return Ok(()),
        Err(error) => {
            return Err(format!(
                "failed to find out which cluster it belongs to: {error}"
            ));
        }
    };

    let own = storage.handle.applied().load().state.cluster_id();
    storage
        .handle
        .close()
        .await
        .map_err(|error| error.to_string())?;

    match own.map(|id| id.to_string()) {
        Some(own) if own != cluster_id => Err(format!(
            "the data belongs to cluster {own}, and the server to cluster {cluster_id}; check \
             KES_SERVER"
        )),
        _ => Ok(()),
    }
}

/// Returns the paths to which earlier resets have moved the data directory at the absolute `path`,
/// by their numbers.
fn former_paths(path: &Path) -> io::Result<BTreeMap<u32, PathBuf>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(path.parent().ok_or(io::ErrorKind::InvalidInput)?)? {
        let other = entry?.path();
        let number = other
            .to_string_lossy()
            .rsplit('-')
            .next()
            .and_then(|text| text.parse().ok());
        let number = number.unwrap_or(1);
        if other == former_path(path, number) {
            found.insert(number, other);
        }
    }
    Ok(found)
}

fn former_path(path: &Path, number: u32) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    match number {
        1 => name.push(".removed"),
        _ => name.push(format!(".removed-{number}")),
    }
    path.with_file_name(name)
}

/// Durably renames the directory, and returns the new path. Its number is above all others, so that
/// the newest data can be found.
fn move_aside(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    let last = former_paths(&path)?.into_keys().next_back().unwrap_or(0);
    let (Some(parent), Some(number)) = (path.parent(), last.checked_add(1)) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };

    let kept = former_path(&path, number);
    std::fs::rename(&path, &kept)?;
    File::open(parent)?.sync_all()?;
    Ok(kept)
}
