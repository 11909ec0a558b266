//! Opens the keystores that a migration reads and writes.

use std::path::Path;
use std::sync::Arc;

use keswick_config::{Config, KeystoreConfig};
use keswick_keystore::KeyStore;
use keswick_keystore::migration::{KeystoreUnusable, check_in_use};
use keswick_keystore::quota::QuotaWaiter;
use keswick_node::NodeError;
use keswick_node::keystore::open;

use super::MigrateError;

/// Opens the source keystore, which must already exist. An incomplete keystore is accepted only
/// with `allow_missing_keys`.
///
/// # Errors
///
/// [`MigrateError`] if the keystore is missing, is incomplete or cannot be opened.
pub(crate) async fn open_source(
    path: &Path,
    config: Config,
) -> Result<Arc<dyn KeyStore>, MigrateError> {
    let allows_missing_keys = config.allow_missing_keys;
    let store = open(path, config, true).await?;

    if !allows_missing_keys {
        // The waiter retries an `Err` while the keystore's quota is used up. So only a failed
        // request is the outer `Err`, and the verdict of the check is nested in `Ok`. The two
        // levels are merged again below.
        let check = || async {
            match check_in_use(&*store).await {
                Err(KeystoreUnusable::Store(error)) => Err(error),
                verdict => Ok(verdict),
            }
        };
        QuotaWaiter::default()
            .run(check)
            .await
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| MigrateError::Open {
                config: path.to_owned(),
                reason: error.to_string(),
            })?;
    }

    Ok(store)
}

/// Opens the target keystore, creating it if necessary.
///
/// # Errors
///
/// [`MigrateError`] if the keystore cannot be opened.
pub(crate) async fn open_target(
    path: &Path,
    config: Config,
) -> Result<Arc<dyn KeyStore>, MigrateError> {
    open(path, config, false).await
}

async fn open(
    path: &Path,
    config: Config,
    must_exist: bool,
) -> Result<Arc<dyn KeyStore>, MigrateError> {
    let open_error = |reason: String| MigrateError::Open {
        config: path.to_owned(),
        reason,
    };

    match config.keystore {
        KeystoreConfig::Cluster => Err(open_error(
            "its keys are in the cluster, which only its nodes can open; see 'kes cluster migrate \
             --help'"
                .to_owned(),
        )),
        KeystoreConfig::Kes(_) => Err(open_error(
            "a central KES server neither exports keys nor imports them as they are stored; run \
             the migration with the configuration of that server"
                .to_owned(),
        )),
        keystore => {
            let result = if must_exist {
                open::open_existing(keystore).await
            } else {
                open::open(keystore).await
            };
            result.map_err(|error| match error {
                NodeError::Config(error) => error.into(),
                error => open_error(error.to_string()),
            })
        }
    }
}
