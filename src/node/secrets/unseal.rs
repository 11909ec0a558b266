//! Clients of the [unseal services](keswick_crypto::at_rest::WrappedRootKey), which wrap and unwrap
//! root keys.
//!
//! A wrapped key has one ciphertext for each service, and any one of these services can unwrap it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use keswick_base::limits::UNSEAL_PAUSE_MIN;
use keswick_base::os::watched_files::WatchedFiles;
use keswick_base::tasks::backoff::{next_pause, with_jitter};
use keswick_base::tasks::published::Published;
use keswick_config as config;
use keswick_config::keystore::WrappingKeyConfig;
use keswick_crypto::at_rest::{RootKey, RootKeyId, WrappedRootKey};
use keswick_keystore::StoreError;
use keswick_keystore::wrapping::WrappingKey;
use tokio::time::sleep;

use crate::error::NodeError;
use crate::keystore::open::wrapping_key;
use crate::waiting::{NODE_WAITS, WaitLog};

/// Maximum pause before a node retries unwrapping its root key. The first pause is
/// `UNSEAL_PAUSE_MIN`.
const UNSEAL_PAUSE_MAX: Duration = Duration::from_secs(4);

/// The configuration file of a starting node. It is watched so that an operator can correct the
/// unseal services while the node waits for its root key.
#[derive(Clone)]
pub(crate) struct ConfigFile {
    path: PathBuf,
    watched: WatchedFiles,
}

impl ConfigFile {
    /// Starts watching the file at `path`. Must be called before the file is read, or a change in
    /// between would be missed.
    pub(crate) fn watch(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            watched: WatchedFiles::new(vec![path.to_owned()]),
        }
    }
}

/// Whether to retry when a root key can't be unwrapped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum UnwrapRetry {
    /// Retry until it succeeds. Used at startup, when the node can do nothing else.
    UntilSuccess,
    /// Try once. Used for reloads, which can keep the old configuration, and for interactive
    /// commands.
    Once,
}

/// The configured unseal services by name. Clones share the clients.
#[derive(Clone)]
pub(crate) struct UnsealServices {
    services: Published<Vec<NamedService>>,
    /// The file from which corrected services are taken while the node waits for a root key.
    pub(crate) config_file: Option<ConfigFile>,
}

type NamedService = (String, Box<dyn WrappingKey>);

/// Creates the clients of the configured services without contacting them.
fn create_clients(configs: &[(String, WrappingKeyConfig)]) -> Result<Vec<NamedService>, NodeError> {
    configs
        .iter()
        .map(|(name, config)| {
            let section = format!("cluster.root_key.unseal.{name}.{}", config.section());
            Ok((name.clone(), wrapping_key(config.clone(), &section)?))
        })
        .collect()
}

impl UnsealServices {
    /// Creates the clients of the configured services without contacting them. Must be called on a
    /// runtime.
    ///
    /// # Errors
    ///
    /// [`NodeError::Cluster`] if a setting is invalid.
    pub(crate) fn new(configs: &[(String, WrappingKeyConfig)]) -> Result<Self, NodeError> {
        Ok(Self {
            services: Published::new(create_clients(configs)?),
            config_file: None,
        })
    }

    fn all(&self) -> Arc<Vec<NamedService>> {
        self.services.load_full()
    }

    /// Returns the names of the services.
    pub(crate) fn names(&self) -> Vec<String> {
        self.all().iter().map(|(name, _)| name.clone()).collect()
    }

    /// Returns whether no service is configured.
    pub(crate) fn is_empty(&self) -> bool {
        self.all().is_empty()
    }

    /// Returns whether this root key was wrapped by one of the configured unseal services.
    pub(crate) fn has_service_for(&self, wrapped: &WrappedRootKey) -> bool {
        let has_copy = |(name, _): &(String, _)| wrapped.ciphertext_for(name).is_some();
        self.all().iter().any(has_copy)
    }

    /// Wraps `key` with the services in `chosen`, or with all services if `chosen` is empty.
    ///
    /// # Errors
    ///
    /// [`NodeError::Cluster`] if no service is configured, a chosen one is unknown, or a service
    /// fails.
    pub(crate) async fn wrap(
        &self,
        key: &RootKey,
        chosen: &[String],
    ) -> Result<WrappedRootKey, NodeError> {
        let is_known = |name: &String| self.all().iter().any(|(configured, _)| configured == name);
        if let Some(unknown) = chosen.iter().find(|name| !is_known(name)) {
            let problem = format!("`cluster.root_key.unseal` has no service '{unknown}'");
            return Err(NodeError::Cluster(problem));
        }
        if self.all().is_empty() {
            let problem = "`cluster.root_key.unseal` names no service that could wrap root keys";
            return Err(NodeError::Cluster(problem.to_owned()));
        }

        let is_chosen = |name: &String| chosen.is_empty() || chosen.contains(name);
        let services = self.all();
        let mut copies = Vec::new();
        for (name, service) in services.iter().filter(|(name, _)| is_chosen(name)) {
            let wrapped = wrap_and_verify(&**service, key).await;
            log_out(&**service).await;
            let wrapped = wrapped.map_err(|problem| {
                NodeError::Cluster(format!("cluster.root_key.unseal.{name}: {problem}"))
            })?;
            copies.push((name.clone(), wrapped));
        }

        Ok(WrappedRootKey::new(key.id(), copies))
    }

    /// Unwraps `wrapped` with the first service that succeeds.
    ///
    /// # Errors
    ///
    /// [`NodeError::Cluster`] with the error of each service.
    pub(crate) async fn unwrap(&self, wrapped: &WrappedRootKey) -> Result<RootKey, NodeError> {
        let mut problems = Vec::new();
        for (name, service) in &*self.all() {
            match unwrap_with(name, &**service, wrapped).await {
                Some(Ok(key)) => return Ok(key),
                Some(Err(problem)) => problems.push(problem),
                None => {}
            }
        }

        if problems.is_empty() {
            problems.push(no_service_message(wrapped));
        }
        let id = wrapped.id();
        let problems = problems.join("; ");
        Err(NodeError::Cluster(format!(
            "failed to unwrap root key {id}: {problems}"
        )))
    }

    /// Repeats [`Self::unwrap`] after any error, because an operator may fix the cause at the
    /// service or in the configuration file. Calls `on_wait` after each failure.
    ///
    /// # Errors
    ///
    /// [`NodeError::Cluster`] if no configured service has wrapped the key.
    pub(crate) async fn unwrap_with_retries(
        &self,
        wrapped: &WrappedRootKey,
        on_wait: impl Fn(),
    ) -> Result<RootKey, NodeError> {
        // Retry only if a configured service has wrapped the key. Return a success, or any other
        // failure, immediately.
        let mut error = match self.unwrap(wrapped).await {
            Err(error) if self.has_service_for(wrapped) => error,
            result => return result,
        };

        let mut pause = UNSEAL_PAUSE_MIN;
        let mut log = WaitLog::default();
        let mut file = self.config_file.clone();
        let consequence = format!(
            "{NODE_WAITS}. If no service will unwrap the key again, replace the wrapped key with a \
             plain copy and restart the node"
        );

        loop {
            log.record(&error, &consequence);
            on_wait();

            sleep(with_jitter(pause, 0.5)).await;
            pause = next_pause(pause, UNSEAL_PAUSE_MAX);

            if let Some(file) = &mut file
                && file.watched.take_change()
            {
                self.reload(&file.path);
                // Start a new log, so that an error of the changed services is logged immediately.
                log = WaitLog::default();
            }

            error = match self.unwrap(wrapped).await {
                Ok(key) => {
                    tracing::info!("root key {} has been unwrapped", wrapped.id());
                    return Ok(key);
                }
                Err(error) => error,
            };
        }
    }

    /// Replaces the services with those in the configuration file at `path`, unless the file is
    /// invalid.
    fn reload(&self, path: &Path) {
        let services = config::load(path)
            .map_err(NodeError::from)
            .and_then(|config| {
                let configs = config.cluster.map(|cluster| cluster.unseal);
                create_clients(&configs.unwrap_or_default())
            });
        match services {
            Ok(services) => {
                tracing::info!(
                    "the configuration has changed; using its `cluster.root_key.unseal`"
                );
                self.services.publish(services);
            }
            Err(error) => tracing::warn!("failed to read the changed configuration: {error}"),
        }
    }

    /// Returns a warning for each service that can't start without one of this cluster's root keys,
    /// `own_ids`. That can happen if the service is itself a Keswick cluster. After a power
    /// failure, the service and this cluster would wait for each other.
    ///
    /// A service reports the root keys that it needs when it unwraps a key, so only services that
    /// have done so are covered.
    pub(crate) fn cycle_warnings(&self, own_ids: &[RootKeyId]) -> Vec<String> {
        let warning = |(name, service): &NamedService| {
            let id = service
                .required_root_keys()
                .into_iter()
                .find(|id| own_ids.contains(id))?;
            Some(format!(
                "cluster.root_key.unseal.{name}: this service cannot start without root key {id}: \
                 it is this cluster, or a cluster that this cluster unseals. If all nodes stop, it \
                 cannot unseal them; use a service that is independent of this cluster"
            ))
        };
        self.all().iter().filter_map(warning).collect()
    }

    /// Returns the IDs of the root keys without which no service can unwrap `wrapped`, as far as
    /// the services have reported them.
    pub(crate) fn required_root_keys(&self, wrapped: &WrappedRootKey) -> Vec<RootKeyId> {
        // Holders of key shares can unseal the node without any service.
        if wrapped.shares().is_some() {
            return Vec::new();
        }

        // One service is enough to unwrap the key, so a root key is required only if all need it.
        let services = self.all();
        let usable = services
            .iter()
            .filter(|(name, _)| wrapped.ciphertext_for(name).is_some());
        usable
            .map(|(_, service)| service.required_root_keys())
            .reduce(|mut common, ids| {
                common.retain(|id| ids.contains(id));
                common
            })
            .unwrap_or_default()
    }

    /// Tries to unwrap a root key with every unseal service. Returns whether a service or key
    /// shares can unlock the key, along with the errors from any failing services.
    pub(crate) async fn test(&self, wrapped: &WrappedRootKey) -> (bool, Vec<String>) {
        let mut can_open = wrapped.shares().is_some();
        let mut problems = Vec::new();
        for (name, service) in &*self.all() {
            match unwrap_with(name, &**service, wrapped).await {
                Some(Ok(_)) => can_open = true,
                Some(Err(problem)) => {
                    problems.push(format!("root key {}: {problem}", wrapped.id()));
                }
                // `KeyProtection::unused_services_warning` reports the services that have not
                // wrapped the key.
                None => {}
            }
        }

        if !can_open && problems.is_empty() {
            problems.push(format!(
                "root key {}: {}",
                wrapped.id(),
                no_service_message(wrapped)
            ));
        }

        (can_open, problems)
    }
}

/// Wraps `key` with `service`, and proves that the service can unwrap the result.
async fn wrap_and_verify(service: &dyn WrappingKey, key: &RootKey) -> Result<Vec<u8>, String> {
    let wrapped = service
        .wrap(key.expose())
        .await
        .map_err(|error| format_service_error(&error))?;

    let problem = match service.unwrap(&wrapped).await {
        Ok(unwrapped) if unwrapped.expose() == key.expose() => return Ok(wrapped),
        Ok(_) => "the service returned another key".to_owned(),
        Err(error) => format_service_error(&error),
    };
    Err(format!(
        "the root key was wrapped, but cannot be unwrapped again: {problem}"
    ))
}

fn no_service_message(wrapped: &WrappedRootKey) -> String {
    let names: Vec<_> = wrapped.services().collect();
    format!(
        "it was wrapped for '{}', and `cluster.root_key.unseal` has no such service",
        names.join("' and '")
    )
}

/// Formats an unseal service error for the operator, dropping any keystore-specific wording.
fn format_service_error(error: &StoreError) -> String {
    match error {
        StoreError::Unreachable { source, .. } => format!("service unreachable: {source}"),
        StoreError::Unavailable { source, .. }
        | StoreError::Failed { source, .. }
        | StoreError::NotAuthentic { source, .. } => source.to_string(),
        error => error.to_string(),
    }
}

/// Unwraps a root key with the named unseal service. Returns `None` if that service didn't wrap the
/// key.
async fn unwrap_with(
    name: &str,
    service: &dyn WrappingKey,
    wrapped: &WrappedRootKey,
) -> Option<Result<RootKey, String>> {
    let unwrapped = service.unwrap(wrapped.ciphertext_for(name)?).await;
    log_out(service).await;

    Some(match unwrapped {
        Ok(key) => wrapped
            .verify_unwrapped(key.expose())
            .ok_or_else(|| format!("{name}: the service returned another key")),
        Err(error) => Err(format!("{name}: {}", format_service_error(&error))),
    })
}

/// Logs out of `service` after each use. Uses are rare, and each new login proves that the
/// credentials still work.
async fn log_out(service: &dyn WrappingKey) {
    // Ignore the error: a token that is not revoked expires eventually.
    let _ = service.close().await;
}

#[cfg(test)]
mod tests {
    use keswick_base::secret::SecretBytes;
    use keswick_keystore::StoreFuture;

    use super::*;

    /// A service that unwraps to other bytes than it has wrapped, like an HSM that chooses its own
    /// IV.
    struct LossyService;

    impl WrappingKey for LossyService {
        fn wrap<'a>(&'a self, _: &'a [u8]) -> StoreFuture<'a, Vec<u8>> {
            Box::pin(async { Ok(vec![1]) })
        }

        fn unwrap<'a>(&'a self, wrapped: &'a [u8]) -> StoreFuture<'a, SecretBytes> {
            Box::pin(async { Ok(SecretBytes::new(wrapped.to_vec())) })
        }
    }

    #[tokio::test]
    async fn a_wrapped_key_that_cannot_be_unwrapped_is_not_returned() {
        let services = UnsealServices::new(&[]).expect("no services");
        services
            .services
            .publish(vec![("hsm".to_owned(), Box::new(LossyService))]);
        let error = services
            .wrap(&RootKey::generate().expect("a root key"), &[])
            .await
            .expect_err("an error")
            .to_string();
        assert!(error.contains("cannot be unwrapped again"), "{error}");
    }
}
