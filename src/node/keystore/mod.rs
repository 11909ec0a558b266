//! Opens the keystores that a configuration names, and checks that they have the expected keys.
//! Start with [`open`].

pub(crate) mod known_keys;
pub(crate) mod migration;
pub mod open;

use std::sync::Arc;

use keswick_keys::predefined_keys::parse_key_names;
use keswick_keystore::KeyStore;
use keswick_keystore::replacement::{
    KeystoreMismatch, ensure_can_replace, ensure_same_or_complete,
};

/// Name of the configuration section with the old keystore of a migration.
pub(crate) const MIGRATE_FROM: &str = "migrate.from";

/// The occasion for opening a keystore.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeystoreOpening {
    /// The node starts, and waits for a keystore that is unavailable.
    Start,
    /// The node reloads its configuration, in which the settings of the keystore in use are
    /// unchanged.
    Unchanged,
    /// The node reloads its configuration, which has other settings for the keystore in use.
    Replacement,
}

/// Checks that no key would be lost if `next` replaced the keystore `current`. `names` lists the
/// predefined keys.
pub(crate) async fn ensure_has_keys_of(
    current: &dyn KeyStore,
    next: &Arc<dyn KeyStore>,
    names: &[String],
    opening: KeystoreOpening,
) -> Result<(), KeystoreMismatch> {
    ensure_can_replace(current, &**next, &parse_key_names(names)).await?;
    match opening {
        // `ensure_can_replace` only compares a sample. Changed settings call for a comparison of
        // all keys.
        KeystoreOpening::Replacement => ensure_same_or_complete(current, next).await,
        KeystoreOpening::Start | KeystoreOpening::Unchanged => Ok(()),
    }
}
