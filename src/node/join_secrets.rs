//! Secrets that cluster nodes use to authenticate each other. These are the join secrets if configured, and otherwise
//! the root keys.

use super::error::NodeError;
use crate::base::secret::Key256;
use crate::config::ClusterConfig;
use crate::crypto::at_rest::{JoinSecret, Keyring, RootKey};

/// Placeholder for the root keys in a list of join secrets. Used while a cluster switches between root keys and join
/// secrets.
const ROOT_KEY: &str = "root-key";

/// The configured join secrets, with the preferred one first.
pub(super) struct JoinSecrets(Vec<Entry>);

/// One line in a join secret file.
enum Entry {
    Secret(JoinSecret),
    RootKeys,
}

impl JoinSecrets {
    /// Reads the join secrets of `cluster`. If none are configured, the root keys are used instead.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the configured source has no join secrets, or one is invalid.
    pub(super) fn load(cluster: &ClusterConfig) -> Result<Self, NodeError> {
        let Some(source) = &cluster.join_secrets else {
            return Ok(Self(vec![Entry::RootKeys]));
        };
        let texts = source.read()?;
        let entries = (1..).zip(&texts).map(|(number, text)| {
            let entry = match text.expose() {
                ROOT_KEY => Ok(Entry::RootKeys),
                text => JoinSecret::parse(text).map(Entry::Secret),
            };
            let key_path = source.setting_path();
            entry.map_err(|error| {
                NodeError::Cluster(format!(
                    "{key_path}: join secret {number}: {error}; '{ROOT_KEY}' stands for the root key"
                ))
            })
        });
        Ok(Self(entries.collect::<Result<_, _>>()?))
    }

    /// Returns the certificate authority seeds that come from join secrets, and so are available without a root key.
    pub(super) fn seeds_without_root_key(&self) -> Vec<Key256> {
        let seeds = self.0.iter().filter_map(|entry| match entry {
            Entry::Secret(secret) => Some(secret.authority_seed()),
            Entry::RootKeys => None,
        });
        seeds.collect()
    }

    /// Returns whether the first certificate authority is derived from a root key.
    pub(super) fn prefers_root_key(&self) -> bool {
        matches!(self.0.first(), Some(Entry::RootKeys))
    }

    /// Returns the seeds for the cluster's certificate authorities (CAs). The first CA issues this node's certificate.
    pub(super) fn authority_seeds(&self, keyring: &Keyring) -> Vec<Key256> {
        let mut seeds = Vec::new();
        for entry in &self.0 {
            match entry {
                Entry::Secret(secret) => seeds.push(secret.authority_seed()),
                Entry::RootKeys => seeds.extend(keyring.keys().iter().map(seed_from_root_key)),
            }
        }
        seeds
    }
}

fn seed_from_root_key(key: &RootKey) -> Key256 {
    key.derive(b"kes cluster tls", b"kes/tls/1")
}
