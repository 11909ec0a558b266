//! Opens and [wraps](keswick_crypto::at_rest::WrappedRootKey) root keys for commands, with the
//! unseal services of a node's configuration.
//!
//! A root key file has one line for each key. A line holds the key in plain text, or wrapped. To
//! *open a root key* is to get its plain text.

use std::collections::BTreeSet;
use std::path::Path;

use keswick_config::{self as config, KeySource};
use keswick_crypto::at_rest::{RootKey, RootKeyId, ShareSetMetadata, WrappedRootKey};

use crate::error::NodeError;
use crate::secrets::protection::{KeyProtection, service_list};
use crate::secrets::root_key_file::{self, RootKeyFile, RootKeyLine};
use crate::secrets::unseal::UnsealServices;

/// A root key, and its protection in the file that it came from.
pub struct OpenedRootKey {
    /// The key itself.
    pub key: RootKey,
    /// The form in which the key was stored.
    pub protection: KeyProtection,
}

impl From<RootKey> for OpenedRootKey {
    fn from(key: RootKey) -> Self {
        Self {
            protection: KeyProtection::Plain(key.id()),
            key,
        }
    }
}

/// The section `cluster.root_key` of a node's configuration.
pub struct RootKeySettings {
    /// Place of the node's root keys, or `None` without a configuration.
    source: Option<KeySource>,
    services: UnsealServices,
}

impl RootKeySettings {
    /// Reads the configuration at `path`. Without one, there are no services and no keys. Must be
    /// called on a runtime.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the configuration is invalid, or has no cluster.
    pub fn load(path: Option<&Path>) -> Result<Self, NodeError> {
        let Some(path) = path else {
            return Ok(Self {
                source: None,
                services: UnsealServices::new(&[])?,
            });
        };

        let cluster = config::load(path)?.cluster.ok_or_else(|| {
            NodeError::Cluster("the configuration has no section 'cluster'".to_owned())
        })?;

        Ok(Self {
            services: UnsealServices::new(&cluster.unseal)?,
            source: Some(cluster.root_keys),
        })
    }

    /// Opens the keys of `file`, or without one those of the node. Returns a result for each key.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the node's keys can't be read, or there are none.
    pub async fn open(
        &self,
        file: Option<RootKeyFile>,
    ) -> Result<Vec<Result<OpenedRootKey, NodeError>>, NodeError> {
        let lines = match (file, &self.source) {
            (Some(file), _) => file.lines,
            (None, Some(source)) => root_key_file::read(source)?,
            (None, None) => Vec::new(),
        };

        let mut opened = Vec::with_capacity(lines.len());
        for line in &lines {
            match line {
                RootKeyLine::Plain(key) => opened.push(Ok(key.clone().into())),
                RootKeyLine::Wrapped(wrapped) => opened.push(self.unwrap(wrapped).await),
                // This placeholder stands for keys that only the running node has.
                RootKeyLine::InMemory => {}
            }
        }

        if opened.is_empty() {
            return Err(NodeError::Cluster(
                "cluster.root_key: no root key specified".to_owned(),
            ));
        }
        Ok(opened)
    }

    /// Decrypts `wrapped` with an unseal service. The error says how else the key can be opened.
    async fn unwrap(&self, wrapped: &WrappedRootKey) -> Result<OpenedRootKey, NodeError> {
        let protection = KeyProtection::Wrapped(wrapped.clone());
        let mut problem = match self.services.unwrap(wrapped).await {
            Ok(key) => return Ok(OpenedRootKey { key, protection }),
            // No service has wrapped this key, so describe its protection instead of the error.
            Err(_) if wrapped.services().next().is_none() => protection.to_string(),
            Err(_) if self.source.is_none() => {
                format!("{protection}; to use a service, add '--config'")
            }
            Err(error) => error.to_string(),
        };

        if wrapped.shares().is_some() {
            problem += "; to use the key shares, run 'kes cluster root-key combine --out FILE', \
                        and name that file in '--key'";
        }
        Err(NodeError::Cluster(problem))
    }

    /// Wraps a key with the services in `chosen`, or with all if that is empty. The key keeps its
    /// shares, unless it gets `new_shares`. Also returns warnings, mainly if the result can be
    /// opened in fewer ways than the node's current key.
    ///
    /// # Errors
    ///
    /// [`NodeError::Cluster`] if there is no service, or a service fails.
    pub async fn wrap(
        &self,
        OpenedRootKey { key, protection }: &OpenedRootKey,
        chosen: &[String],
        new_shares: Option<&ShareSetMetadata>,
    ) -> Result<(WrappedRootKey, Vec<String>), NodeError> {
        let id = key.id();
        let mut warnings = Vec::new();
        let installed_keys = self.installed_keys().unwrap_or_else(|error| {
            warnings.push(format!(
                "{error}; if the root key has key shares there, the result may lack them"
            ));
            Vec::new()
        });

        // Prefer the shares in the node's file. `protection` may come from an old copy of that
        // file, whose shares have been replaced since.
        let protections_of_key = installed_keys
            .iter()
            .filter(|known| known.id() == id)
            .chain([protection])
            .collect::<Vec<_>>();
        let former_shares = protections_of_key.iter().find_map(|known| known.shares());

        let mut wrapped = self.services.wrap(key, chosen).await?;
        if let Some(shares) = new_shares.or(former_shares) {
            wrapped = wrapped.with_shares(shares.clone());
        }

        warnings.extend(self.omitted_services_warning(&protections_of_key, &wrapped));
        if new_shares.is_some() && former_shares.is_some() {
            warnings.push(format!(
                "nodes with the new file reject the former shares of root key {id}, but their \
                 holders can still combine them"
            ));
        }
        warnings.extend(lost_shares_warning(&installed_keys, &wrapped));
        warnings.extend(self.cycle_warnings(&installed_keys, id));
        Ok((wrapped, warnings))
    }

    /// Returns a warning if `wrapped` lacks services that are configured, or that are among the
    /// key's `former_protections`.
    fn omitted_services_warning(
        &self,
        former_protections: &[&KeyProtection],
        wrapped: &WrappedRootKey,
    ) -> Option<String> {
        let configured = self.services.names();
        let mut omitted = former_protections
            .iter()
            .flat_map(|protection| protection.services())
            .collect::<BTreeSet<_>>();
        omitted.extend(configured.iter().map(String::as_str));
        omitted.retain(|name| wrapped.ciphertext_for(name).is_none());

        let services = service_list(omitted)?;
        let id = wrapped.id();
        Some(format!(
            "the result leaves out {services}, which cannot open root key {id} from it"
        ))
    }

    /// Warns of each service that itself needs an installed root key or the key `id` to start.
    /// After a power failure, the service and this cluster would wait for each other.
    fn cycle_warnings(&self, installed_keys: &[KeyProtection], id: RootKeyId) -> Vec<String> {
        let own_key_ids = installed_keys
            .iter()
            .map(KeyProtection::id)
            .chain([id])
            .collect::<Vec<_>>();
        self.services.cycle_warnings(&own_key_ids)
    }

    /// Returns the node's root keys. A new cluster has none yet.
    fn installed_keys(&self) -> Result<Vec<KeyProtection>, NodeError> {
        let is_absent = |path: &Path| path.try_exists().is_ok_and(|exists| !exists);
        match &self.source {
            Some(source) if !source.file().is_some_and(is_absent) => {
                root_key_file::read_protections(source)
            }
            _ => Ok(Vec::new()),
        }
    }
}

/// Returns a warning if the node's first root key has
/// [key shares](keswick_crypto::at_rest::KeyShare), but `wrapped` has none.
fn lost_shares_warning(
    installed_keys: &[KeyProtection],
    wrapped: &WrappedRootKey,
) -> Option<String> {
    let current = installed_keys.first()?;
    let loses_shares = current.shares().is_some() && wrapped.shares().is_none();
    loses_shares.then(|| {
        format!(
            "the node's root key {} has key shares, but root key {} has none; to keep that way to \
             start a node, use 'kes cluster root-key split --config'",
            current.id(),
            wrapped.id()
        )
    })
}
