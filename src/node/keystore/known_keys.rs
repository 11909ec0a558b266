//! Lets a starting server wait for a key directory that has had keys.

use std::path::{Path, PathBuf};

use keswick_config::Config;
use keswick_keystore::used_directories;

use super::KeystoreOpening;
use crate::error::NodeError;
use crate::waiting::retry_while_unavailable;

/// Returns the key directory from which the server will serve keys, or `None` for another kind of
/// keystore.
///
/// Also returns `None` while a cluster migrates, because the keys may then be in the cluster, and
/// if there are other members. They need this node's vote, and notice its empty directory.
pub(crate) fn directory_in_use(config: &Config) -> Option<PathBuf> {
    if let Some(cluster) = &config.cluster
        && (cluster.migrate || cluster.members.len() > 1)
    {
        return None;
    }

    let keystore = match &config.migrate {
        Some(migration) => &migration.from,
        None => &config.keystore,
    };
    keystore.directory().map(Path::to_owned)
}

/// Waits while `directory` lacks the keys that it has had. A reload doesn't wait, because it
/// compares the directory with the keystore in use.
pub(crate) async fn await_known_keys(
    directory: &Path,
    allow_missing_keys: bool,
    opening: KeystoreOpening,
) -> Result<(), NodeError> {
    if opening == KeystoreOpening::Start && !allow_missing_keys {
        let check = async || {
            used_directories::check(directory)
                .map_err(|missing| NodeError::KeystoreUnavailable(missing.to_string()))
        };
        retry_while_unavailable(check, |_| {}).await?;
    }

    if allow_missing_keys || used_directories::check(directory).is_ok() {
        used_directories::update(directory);
    }
    Ok(())
}
