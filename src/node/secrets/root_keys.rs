//! Opens a node's configured root keys, with unseal services or
//! [key shares](keswick_crypto::at_rest::KeyShare) if necessary.
//!
//! A line of the configuration is either a plain root key or a
//! [wrapped](keswick_crypto::at_rest::WrappedRootKey) one.

use std::path::PathBuf;

use keswick_cluster::KeyShareCollector;
use keswick_config::ClusterConfig;
use keswick_crypto::at_rest::{
    Keyring, RootKey, RootKeyError, RootKeyId, ShareSetMetadata, WrappedRootKey,
};
use keswick_wire::diagnosis::WRAP_OR_REMOVE_SERVICE;

use super::protection::KeyProtection;
use super::root_key_file::{RootKeyLine, invalid_key_error, read};
use super::root_key_monitor::RootKeySource;
use super::unseal::{ConfigFile, UnsealServices, UnwrapRetry};
use crate::error::NodeError;

/// The root keys that must be opened. Any other key that can't be opened is left out of the keyring
/// with a warning.
#[derive(Clone, Copy)]
pub(crate) enum RequiredKeys<'a> {
    /// Every configured key.
    All,
    /// The first configured key, and the keys with these IDs. The first key is always required,
    /// because the other nodes may already authenticate with it.
    FirstAnd(&'a [RootKeyId]),
}

/// The root keys in configuration order, not yet unwrapped.
pub(crate) struct ConfiguredRootKeys {
    keys: Vec<RootKeyLine>,
    /// Name of the setting that provides the keys, for error messages.
    key_path: &'static str,
    file: Option<PathBuf>,
    services: UnsealServices,
}

impl ConfiguredRootKeys {
    /// Reads the root keys of `cluster` without unwrapping them. Must be called on a runtime.
    ///
    /// # Errors
    ///
    /// [`NodeError::Cluster`] if there is no root key, or one is invalid.
    pub(crate) fn load(cluster: &ClusterConfig) -> Result<Self, NodeError> {
        let source = &cluster.root_keys;
        Ok(Self {
            keys: read(source)?,
            key_path: source.setting_path(),
            file: source.file().map(PathBuf::from),
            services: UnsealServices::new(&cluster.unseal)?,
        })
    }

    /// Sets the file from which corrected unseal services are taken while the node waits for a root
    /// key.
    pub(crate) fn set_config_file(&mut self, file: ConfigFile) {
        self.services.config_file = Some(file);
    }

    /// Builds the keyring, unwrapping root keys as needed.
    ///
    /// Keys that are already in memory (`in_memory`, which is `None` at startup) or were rebuilt
    /// from key shares need no unwrapping.
    ///
    /// `share_collector` receives the key shares that operators enter. This function makes it
    /// accept the shares of the configured keys, and notifies it of the keys that are open already.
    ///
    /// # Errors
    ///
    /// [`NodeError::Cluster`] if the keyring would be empty, or a required key can't be unwrapped.
    pub(crate) async fn keyring(
        &self,
        in_memory: Option<&Keyring>,
        required: RequiredKeys<'_>,
        share_collector: &KeyShareCollector,
        retry_policy: UnwrapRetry,
    ) -> Result<Keyring, NodeError> {
        let configured_ids = self.ids();
        let loaded_keys = in_memory.map(Keyring::keys).unwrap_or_default();

        // Register all keys first, so that their shares can be entered in any order.
        for (wrapped, shares) in self.with_shares() {
            share_collector.accept_shares_of(wrapped.id(), shares);
        }

        let mut keys: Vec<RootKey> = Vec::new();
        for (position, key) in self.keys.iter().enumerate() {
            match key {
                RootKeyLine::Plain(key) => keys.push(key.clone()),
                RootKeyLine::Wrapped(wrapped) => {
                    if let Some(key) = loaded_keys.iter().find(|key| key.id() == wrapped.id()) {
                        share_collector.mark_available(key);
                        keys.push(key.clone());
                        continue;
                    }

                    let is_needed = match required {
                        RequiredKeys::All => true,
                        RequiredKeys::FirstAnd(ids) => position == 0 || ids.contains(&wrapped.id()),
                    };
                    let retry_policy = if is_needed {
                        retry_policy
                    } else {
                        UnwrapRetry::Once
                    };

                    match self
                        .open_wrapped(wrapped, share_collector, retry_policy)
                        .await
                    {
                        Ok(key) => keys.push(key),
                        Err(error) if is_needed => return Err(error),
                        Err(NodeError::SharesNeeded(problem)) => tracing::warn!(
                            "{problem}; the cluster does not use this key yet: enter them with \
                             'kes cluster unseal', and reload this node"
                        ),
                        Err(error) => tracing::warn!("{error}; the cluster does not use this key"),
                    }
                }
                // This placeholder stands for the keys in memory that no other line names.
                RootKeyLine::InMemory => {
                    let unconfigured = loaded_keys
                        .iter()
                        .filter(|key| !configured_ids.contains(&key.id()));
                    keys.extend(unconfigured.cloned());
                }
            }
        }

        // An empty keyring is reported as a missing first key.
        Keyring::new(keys).map_err(|error| invalid_key_error(self.key_path, 1, error))
    }

    /// Returns whether any root key can be unlocked with key shares.
    pub(crate) fn have_shares(&self) -> bool {
        self.with_shares().next().is_some()
    }

    /// Iterates over the root keys that can be unlocked with key shares.
    fn with_shares(&self) -> impl Iterator<Item = (&WrappedRootKey, &ShareSetMetadata)> {
        self.keys.iter().filter_map(|key| match key {
            RootKeyLine::Wrapped(wrapped) => Some((wrapped, wrapped.shares()?)),
            _ => None,
        })
    }

    /// Opens a wrapped root key in any way that it supports.
    async fn open_wrapped(
        &self,
        wrapped: &WrappedRootKey,
        share_collector: &KeyShareCollector,
        retry_policy: UnwrapRetry,
    ) -> Result<RootKey, NodeError> {
        if let Some(shares) = wrapped.shares() {
            return self
                .unlock(wrapped, shares, share_collector, retry_policy)
                .await;
        }

        match retry_policy {
            UnwrapRetry::Once => self.services.unwrap(wrapped).await,
            UnwrapRetry::UntilSuccess => {
                let on_wait =
                    || share_collector.record_wait_for("a service that unwraps the root key");
                self.services.unwrap_with_retries(wrapped, on_wait).await
            }
        }
    }

    /// Unlocks a wrapped root key with an unseal service or with key shares, whichever succeeds
    /// first. With `UnwrapRetry::Once`, returns [`NodeError::SharesNeeded`] instead of waiting.
    async fn unlock(
        &self,
        wrapped: &WrappedRootKey,
        shares: &ShareSetMetadata,
        share_collector: &KeyShareCollector,
        retry_policy: UnwrapRetry,
    ) -> Result<RootKey, NodeError> {
        let id = wrapped.id();
        if let Some(key) = share_collector.key(id) {
            return Ok(key);
        }

        let has_service = self.services.has_service_for(wrapped);
        let mut service_error = None;
        if has_service {
            match self.services.unwrap(wrapped).await {
                Ok(key) => {
                    share_collector.mark_available(&key);
                    return Ok(key);
                }
                Err(error) => service_error = Some(error.to_string()),
            }
        }

        let required = shares.threshold();
        let count = shares.count();
        let problem = match service_error {
            Some(error) => format!("{error}; it needs {required} of its {count} key shares"),
            None => format!("root key {id} needs {required} of its {count} key shares"),
        };
        if retry_policy == UnwrapRetry::Once {
            return Err(NodeError::SharesNeeded(problem));
        }

        tracing::warn!(
            "{problem}; the node is sealed until they are entered with 'kes cluster unseal'"
        );

        // Keep trying the services during the wait. Without a service, only the shares can end it.
        let unwrap_with_service = async {
            if has_service {
                self.services.unwrap_with_retries(wrapped, || {}).await
            } else {
                std::future::pending().await
            }
        };
        tokio::select! {
            key = share_collector.wait_for_key(id) => Ok(key),
            key = unwrap_with_service => {
                let key = key?;
                share_collector.mark_available(&key);
                Ok(key)
            }
        }
    }

    pub(crate) fn ids(&self) -> Vec<RootKeyId> {
        self.keys.iter().filter_map(RootKeyLine::id).collect()
    }

    pub(crate) fn protections(&self) -> Vec<KeyProtection> {
        self.keys
            .iter()
            .filter_map(RootKeyLine::protection)
            .collect()
    }

    /// Returns the IDs of the root keys that key shares can open.
    pub(crate) fn ids_with_shares(&self) -> Vec<RootKeyId> {
        self.with_shares().map(|(key, _)| key.id()).collect()
    }

    /// Describes what opens each root key on this node.
    pub(crate) fn describe(&self) -> Vec<String> {
        let services = self.services.names();
        self.protections()
            .iter()
            .map(|key| key.describe_for(&services))
            .collect()
    }

    /// Checks that a node could start with these root keys. Returns warnings about unseal services
    /// that fail or depend on this cluster, and about keys that are not wrapped.
    ///
    /// # Errors
    ///
    /// [`NodeError::Cluster`] if there is no root key, or one can't be unwrapped in any way.
    pub(crate) async fn check(&self) -> Result<Vec<String>, NodeError> {
        if self.keys.iter().all(|key| key.id().is_none()) {
            return Err(invalid_key_error(self.key_path, 1, RootKeyError::Missing));
        }

        let mut warnings = Vec::new();
        for key in &self.keys {
            match key {
                RootKeyLine::Wrapped(wrapped) => {
                    let (can_open, problems) = self.services.test(wrapped).await;
                    if !can_open {
                        return Err(NodeError::Cluster(problems.join("; ")));
                    }
                    warnings.extend(problems);

                    let service_warning = KeyProtection::Wrapped(wrapped.clone())
                        .unused_services_warning(&self.services.names());
                    warnings.extend(
                        service_warning
                            .map(|problem| format!("{problem}; {WRAP_OR_REMOVE_SERVICE}")),
                    );
                }
                RootKeyLine::Plain(key) if !self.services.is_empty() => warnings.push(format!(
                    "{}: root key {} is not wrapped, although `cluster.root_key.unseal` names a \
                     service; run 'kes cluster root-key wrap'",
                    self.key_path,
                    key.id()
                )),
                _ => {}
            }
        }

        warnings.extend(self.services.cycle_warnings(&self.ids()));
        Ok(warnings)
    }

    /// Returns the sources of the root keys, for the periodic check that they would be available at
    /// a restart.
    pub(crate) fn restart_source(&self) -> RootKeySource {
        RootKeySource {
            file: self.file.clone(),
            lines: self.protections(),
            services: self.services.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use keswick_base::secret::SecretString;
    use keswick_config::{KeySource, SharedSecretKind, SharedSecretLocation};

    use super::*;

    fn parse_keys(text: &str) -> Result<ConfiguredRootKeys, String> {
        let source = KeySource {
            kind: SharedSecretKind::RootKey,
            place: SharedSecretLocation::Value(SecretString::new(text.to_owned())),
        };
        let keys = read(&source).map_err(|error| error.to_string())?;
        Ok(ConfiguredRootKeys {
            keys,
            key_path: source.setting_path(),
            file: None,
            services: UnsealServices::new(&[]).expect("no services"),
        })
    }

    #[tokio::test]
    async fn in_memory_keys_take_the_position_of_their_placeholder() {
        let (old, new) = (RootKey::generate(), RootKey::generate());
        let (old, new) = (old.expect("a root key"), new.expect("a root key"));
        let text = new.to_text();
        let text = text.expose();
        let memory = Keyring::new(vec![new.clone(), old.clone()]).expect("a keyring");

        for (line, memory, expected) in [
            (
                format!("{text},in-memory"),
                Some(&memory),
                vec![new.id(), old.id()],
            ),
            (
                format!("in-memory,{text}"),
                Some(&memory),
                vec![old.id(), new.id()],
            ),
            (format!("in-memory,{text}"), None, vec![new.id()]),
            (text.to_owned(), Some(&memory), vec![new.id()]),
        ] {
            let configured_keys = parse_keys(&line).expect("root keys");
            let keyring = configured_keys
                .keyring(
                    memory,
                    RequiredKeys::All,
                    &KeyShareCollector::default(),
                    UnwrapRetry::Once,
                )
                .await
                .expect("a keyring");
            let ids: Vec<_> = keyring.keys().iter().map(RootKey::id).collect();
            assert_eq!(ids, expected);
        }

        let only_placeholder = parse_keys("in-memory").expect("a placeholder");
        let error = only_placeholder
            .keyring(
                None,
                RequiredKeys::All,
                &KeyShareCollector::default(),
                UnwrapRetry::Once,
            )
            .await
            .err()
            .map(|error| error.to_string());
        assert!(error.is_some_and(|error| error.contains("no root key specified")));
    }

    #[tokio::test]
    async fn a_wrapped_key_that_is_in_memory_needs_no_service() {
        let key = RootKey::generate().expect("a root key");
        let wrapped = WrappedRootKey::new(key.id(), vec![("vault".to_owned(), vec![1])]);
        let configured_keys = parse_keys(&wrapped.to_text()).expect("a wrapped key");
        let memory = Keyring::new(vec![key.clone()]).expect("a keyring");

        let keyring = configured_keys
            .keyring(
                Some(&memory),
                RequiredKeys::All,
                &KeyShareCollector::default(),
                UnwrapRetry::Once,
            )
            .await;
        assert_eq!(keyring.expect("a keyring").preferred().id(), key.id());

        let error = configured_keys
            .keyring(
                None,
                RequiredKeys::All,
                &KeyShareCollector::default(),
                UnwrapRetry::UntilSuccess,
            )
            .await
            .err()
            .expect("no service")
            .to_string();
        let expected =
            "it was wrapped for 'vault', and `cluster.root_key.unseal` has no such service";
        assert!(error.contains(expected), "{error}");
    }
}
