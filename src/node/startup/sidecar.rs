//! Keeps a [sidecar](keswick_keystore::kes::KesStore) from using the files of two identities.
//!
//! The identity with which it logs in at its central server must be the one that its policy admits.

use keswick_base::identity::Identity;
use keswick_config::{Config, KeystoreConfig};

use crate::error::NodeError;

/// Name of the policy with which `kes access grant` admits the application.
const APPLICATION_POLICY: &str = "application";

/// Returns the identity that a sidecar serves, or `None` for any other server. Fails if its
/// configuration was written for another identity.
pub(super) fn identity(config: &Config) -> Result<Option<Identity>, NodeError> {
    let identity = match &config.keystore {
        KeystoreConfig::Kes(central) if central.is_sidecar => central.login.identity(),
        _ => return Ok(None),
    };
    let identity = identity.map_err(|error| NodeError::OpenStore(error.to_string()))?;

    let policy = config
        .policies
        .iter()
        .find(|policy| policy.name == APPLICATION_POLICY);
    if let Some(policy) = policy
        && !policy.identities.contains(&identity)
    {
        return Err(NodeError::MixedSidecarFiles);
    }
    Ok(Some(identity))
}
