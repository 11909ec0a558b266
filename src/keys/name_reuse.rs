//! Keeps the rule that the name of another key is not given away by accident.
//!
//! The data of the former key would become unreadable, and MinIO would store plain text. Every new
//! key of a client or of the configuration passes [`check_name_is_free`]. Migrations, merges and
//! restores bring existing keys, and bypass it.

use keswick_base::name::KeyName;
use keswick_keystore::{KeyStore, StoreError};

use crate::cache::KeyCache;
use crate::operation::Operation;

/// Who wants to create a key.
#[derive(Clone, Copy)]
pub(crate) enum Creator<'a> {
    /// A client of the server with this `cache`. One that `may_delete` the name reuses it on
    /// purpose, as Terraform and Ceph do.
    Client {
        cache: &'a KeyCache,
        may_delete: bool,
    },
    /// The configuration, which may never delete. The cache is empty after a start or a reload, so
    /// [`check_reload`](crate::predefined_keys::check_reload) looks at it beforehand.
    Configuration,
}

/// Checks that `creator` may give `name` to a new key.
///
/// # Errors
///
/// [`StoreError::Exists`] if only the cache still has a key of this name, and
/// [`StoreError::Refused`] if a removed key has it. An error of the keystore if that is unknown.
pub(crate) async fn check_name_is_free(
    store: &dyn KeyStore,
    name: KeyName<'_>,
    creator: Creator<'_>,
) -> Result<(), StoreError> {
    if let Creator::Client { cache, may_delete } = creator {
        if cache.has_last_copy(name).await {
            tracing::warn!(
                key = %name,
                "failed to create the key: this server has the key in use, but the keystore no \
                 longer contains the key. Check whether the keystore was restored to an \
                 earlier state. If the key was deleted on purpose, delete the key on this \
                 server as well: kes key rm {name}"
            );
            return Err(StoreError::Exists);
        }
        if may_delete {
            return Ok(());
        }
    }

    let refusal = match has_removed_key(store, name).await {
        Ok(false) => return Ok(()),
        // MinIO exits after this refusal. It would go on after "key already exists".
        Ok(true) => StoreError::Refused(format!(
            "a removed key has this name, and a new key would not decrypt its data; bring it back \
             with 'kes key restore {name}'. For another key, an admin runs 'kes key create --yes \
             {name}'"
        )),
        Err(error) => error,
    };

    // A current key comes first. Older releases of MinIO create their key at each start, and a
    // migration out of a cluster leaves a removed copy of every key.
    if has_current_key(store, name).await? {
        return Err(StoreError::Exists);
    }
    Err(refusal)
}

/// Returns whether the keystore is known to keep a removed key `name`.
async fn has_removed_key(store: &dyn KeyStore, name: KeyName<'_>) -> Result<bool, StoreError> {
    let name = name.as_str();
    // The name itself sorts first among the names that start with it.
    let result = match store.central() {
        // The central server sees the identity of a sidecar's client, and applies the rule itself.
        Some(central) if central.is_sidecar() => return Ok(false),
        Some(central) => central
            .deleted_keys(&Operation::ListDeleted.path_of(name))
            .await
            .map(|page| page.keys.iter().any(|key| key.name == name)),
        None => store
            .list_deleted(name, None, 1)
            .await
            .map(|(keys, _)| keys.iter().any(|key| key.name == name)),
    };

    match result {
        Err(error) if error.is_unsupported() || error.is_access_denied() => Ok(false),
        result => result,
    }
}

/// Returns whether the keystore has a current key `name`.
pub(crate) async fn has_current_key(
    store: &dyn KeyStore,
    name: KeyName<'_>,
) -> Result<bool, StoreError> {
    let lookup = match store.central() {
        Some(central) => central.describe_key(name.as_str(), false).await.map(drop),
        None => store.get(name).await.map(drop),
    };
    match lookup {
        Err(StoreError::NotFound | StoreError::Deleted { .. }) => Ok(false),
        lookup => lookup.map(|()| true),
    }
}
