//! Secrets that cluster nodes use to authenticate each other. These are the join secrets if
//! configured, and otherwise the root keys.
//!
//! Each secret yields a *seed*, from which every node derives the same certificate authority for
//! the connections between nodes.

use std::path::PathBuf;
use std::sync::Arc;

use keswick_base::limits::ROOT_KEY_CHECK_INTERVAL;
use keswick_base::secret::Key256;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_cluster::RootKeyAvailability;
use keswick_config::{ClusterConfig, KeySource, SharedSecretKind, SharedSecretLocation};
use keswick_crypto::at_rest::{JoinSecret, Keyring, RootKey};
use keswick_wire::diagnosis::ROOT_KEY_AS_JOIN_SECRET;

use crate::error::NodeError;

/// The configured join secrets, with the preferred one first.
pub(crate) struct JoinSecrets {
    entries: Vec<Entry>,
    /// File from which the secrets were read, or `None` if they are in the configuration itself.
    pub(crate) file: Option<PathBuf>,
}

/// One line in a join secret file.
enum Entry {
    Secret(JoinSecret),
    /// Placeholder that stands for the root keys. It yields one seed for each of them.
    RootKeys,
}

impl JoinSecrets {
    /// Reads the join secrets of `cluster`. If none are configured, the root keys are used instead.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the configured source has no join secrets, or one is invalid.
    pub(crate) fn load(cluster: &ClusterConfig) -> Result<Self, NodeError> {
        match &cluster.join_secrets {
            Some(source) => Self::read(source),
            None => Ok(Self {
                entries: vec![Entry::RootKeys],
                file: None,
            }),
        }
    }

    fn read(source: &KeySource) -> Result<Self, NodeError> {
        let texts = source.read()?;
        let entries = (1..).zip(&texts).map(|(number, text)| {
            let entry = match text.expose() {
                ROOT_KEY_AS_JOIN_SECRET => Ok(Entry::RootKeys),
                text => JoinSecret::parse(text).map(Entry::Secret),
            };
            let key_path = source.setting_path();
            entry.map_err(|error| {
                NodeError::Cluster(format!(
                    "{key_path}: join secret {number}: {error}; '{ROOT_KEY_AS_JOIN_SECRET}' stands \
                     for the root key"
                ))
            })
        });

        Ok(Self {
            entries: entries.collect::<Result<_, _>>()?,
            file: source.file().map(PathBuf::from),
        })
    }

    /// Returns the certificate authority seeds that come from join secrets, and so are available
    /// without a root key.
    pub(crate) fn seeds_without_root_key(&self) -> Vec<Key256> {
        self.entries
            .iter()
            .filter_map(|entry| match entry {
                Entry::Secret(secret) => Some(secret.authority_seed()),
                Entry::RootKeys => None,
            })
            .collect()
    }

    /// Returns an ID for each line, which reveals nothing about the secret.
    pub(crate) fn ids(&self) -> Vec<String> {
        self.entries
            .iter()
            .map(|entry| match entry {
                Entry::Secret(secret) => secret.id(),
                Entry::RootKeys => ROOT_KEY_AS_JOIN_SECRET.to_owned(),
            })
            .collect()
    }

    /// Returns whether the first certificate authority is derived from a root key.
    pub(crate) fn prefers_root_key(&self) -> bool {
        matches!(self.entries.first(), Some(Entry::RootKeys))
    }

    /// Returns the seeds for the cluster's certificate authorities (CAs). The first CA issues this
    /// node's certificate.
    pub(crate) fn authority_seeds(&self, keyring: &Keyring) -> Vec<Key256> {
        let mut seeds = Vec::new();
        for entry in &self.entries {
            match entry {
                Entry::Secret(secret) => seeds.push(secret.authority_seed()),
                Entry::RootKeys => seeds.extend(keyring.keys().iter().map(seed_from_root_key)),
            }
        }
        seeds
    }
}

/// Checks periodically that the join secrets could be read from `file` if this node restarted now.
pub(crate) async fn monitor(
    file: Published<Option<PathBuf>>,
    availability: Arc<RootKeyAvailability>,
) {
    let mut has_failed_before = false;
    loop {
        tokio::time::sleep(ROOT_KEY_CHECK_INTERVAL).await;

        let source = (**file.load()).clone().map(|path| KeySource {
            kind: SharedSecretKind::JoinSecret,
            place: SharedSecretLocation::File(path),
        });
        let check = move || match source {
            Some(source) => JoinSecrets::read(&source)
                .err()
                .map(|error| error.to_string()),
            // The secrets are not in a file.
            None => None,
        };
        // This fails when the runtime shuts down.
        let Ok(problem) = task::spawn_blocking(check).await else {
            return;
        };

        // Report a failure only if the previous check has failed too, because the file may be in
        // the middle of being rewritten.
        let has_failed = problem.is_some();
        let reported_problem = if has_failed_before { problem } else { None };
        availability.record_join_secret_problem(reported_problem);
        has_failed_before = has_failed;
    }
}

fn seed_from_root_key(key: &RootKey) -> Key256 {
    key.derive(b"kes cluster tls", b"kes/tls/1")
}
