//! Opens the keystores that a migration reads and writes.

use std::path::Path;
use std::sync::Arc;

use keswick_config::{Config, KeystoreConfig};
use keswick_keystore::KeyStore;
use keswick_keystore::migration::{KeystoreUnusable, check_usable};
use keswick_keystore::quota::QuotaWaiter;
use keswick_node::NodeError;
use keswick_node::keystore::open;

use super::MigrateError;

/// What to do if a keystore doesn't exist.
enum IfMissing {
    Fail,
    Create,
}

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
    let store = open_keystore(path, config, IfMissing::Fail).await?;

    if !allows_missing_keys && let Some(reason) = why_unusable(&*store).await {
        return Err(MigrateError::Open {
            config: path.to_owned(),
            reason,
        });
    }
    Ok(store)
}

/// Returns why `store` must not be used, or `None` if it may. Waits while its quota is used up.
async fn why_unusable(store: &dyn KeyStore) -> Option<String> {
    // The waiter retries only an `Err`, so return that only for a failed request.
    let find_migration_mark = || async {
        match check_usable(store).await {
            Ok(()) => Ok(None),
            Err(KeystoreUnusable::Store(request_error)) => Err(request_error),
            Err(mark) => Ok(Some(mark)),
        }
    };

    let waiter = QuotaWaiter::default();
    match waiter.run(find_migration_mark).await {
        Ok(None) => None,
        Ok(Some(mark)) => Some(mark.to_string()),
        Err(request_error) => Some(request_error.to_string()),
    }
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
    open_keystore(path, config, IfMissing::Create).await
}

async fn open_keystore(
    path: &Path,
    config: Config,
    if_missing: IfMissing,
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
            let result = match if_missing {
                IfMissing::Fail => open::open_existing(keystore).await,
                IfMissing::Create => open::open(keystore).await,
            };
            result.map_err(|error| match error {
                NodeError::Config(error) => error.into(),
                error => open_error(error.to_string()),
            })
        }
    }
}
