//! Opens the configured keystore.

#[cfg(feature = "aws")]
mod aws;
#[cfg(feature = "gcp")]
mod gcp;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use keswick_keystore::KeyStore;
use keswick_keystore::bucket::Bucket;
use keswick_keystore::encrypted_fs::EncryptedFsStore;
use keswick_keystore::fs::FsStore;
use keswick_keystore::kes::{KesStore, KesWrappingKey};
use keswick_keystore::rest::RestOpenError;
use keswick_keystore::wrapping::WrappingKey;
#[cfg(feature = "aws")]
use keswick_providers::aws::{AwsStore, AwsWrappingKey};
use keswick_providers::azure::{AzureEnvironment, AzureStore, AzureWrappingKey};
use keswick_providers::entrust::EntrustStore;
use keswick_providers::fortanix::FortanixStore;
#[cfg(feature = "gcp")]
use keswick_providers::gcp::{GcpStore, GcpWrappingKey};
use keswick_providers::keysecure::KeySecureStore;
#[cfg(feature = "pkcs11")]
use keswick_providers::pkcs11::{Pkcs11Config, Pkcs11WrappingKey};
use keswick_providers::vault::{VaultStore, VaultWrappingKey};

use crate::error::NodeError;
use keswick_config::KeystoreConfig;
use keswick_config::cluster::{S3Config, S3Url};
use keswick_config::env::process_variable;
use keswick_config::keystore::WrappingKeyConfig;

/// Logs in to the service of a keystore, and checks its settings.
type Connect = dyn Fn() -> BoxFuture<'static, Result<(), RestOpenError>> + Send + Sync;

/// A keystore whose service may not have been contacted yet. Clones share the keystore.
#[derive(Clone)]
pub(crate) struct UnconnectedKeystore {
    /// The keystore. It must not be used before [`Self::connect`] has succeeded.
    pub(crate) store: Arc<dyn KeyStore>,
    /// `None` if the keystore needs no separate login.
    connect: Option<Arc<Connect>>,
}

impl UnconnectedKeystore {
    /// Wraps a keystore that is ready for use.
    pub(crate) fn ready(store: impl KeyStore) -> Self {
        Self {
            store: Arc::new(store),
            connect: None,
        }
    }

    /// Wraps a remote keystore, and the function that logs in to its service.
    fn remote<S: KeyStore>(
        store: Result<S, RestOpenError>,
        connect: fn(&S) -> BoxFuture<'_, Result<(), RestOpenError>>,
    ) -> Result<Self, NodeError> {
        let store = Arc::new(store.map_err(open_error)?);
        Ok(Self {
            store: Arc::clone(&store) as Arc<dyn KeyStore>,
            connect: Some(Arc::new(move || {
                let store = Arc::clone(&store);
                Box::pin(async move { connect(&store).await })
            })),
        })
    }

    /// Creates the configured keystore without creating its directory, so that a mistyped path
    /// doesn't look like an empty keystore.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the directory doesn't exist or [`Self::new`] fails.
    pub(crate) async fn existing(config: KeystoreConfig) -> Result<Self, NodeError> {
        match config.directory().filter(|directory| !directory.exists()) {
            Some(missing) => Err(NodeError::OpenStore(format!(
                "open {}: no such file or directory",
                missing.display()
            ))),
            None => Self::new(config).await,
        }
    }

    /// Creates the configured keystore. A remote keystore runs its tasks on the current runtime.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if this build doesn't include the keystore, or a setting is wrong.
    pub(crate) async fn new(config: KeystoreConfig) -> Result<Self, NodeError> {
        config.check_supported()?;

        match config {
            KeystoreConfig::Fs(fs) => FsStore::open(&fs.path).map(Self::ready).map_err(open_error),
            KeystoreConfig::EncryptedFs(fs) => {
                EncryptedFsStore::open(&fs.path, &fs.master_key_path, &fs.master_key_cipher)
                    .map(Self::ready)
                    .map_err(open_error)
            }
            KeystoreConfig::Vault(vault) => {
                Self::remote(VaultStore::new(*vault), |store| Box::pin(store.connect()))
            }
            #[cfg(feature = "aws")]
            KeystoreConfig::Aws(aws) => Self::remote(AwsStore::new(&aws::settings(aws)), |store| {
                Box::pin(store.connect())
            }),
            #[cfg(feature = "gcp")]
            KeystoreConfig::Gcp(gcp) => Self::remote(GcpStore::new(gcp::settings(gcp)), |store| {
                Box::pin(store.connect())
            }),
            // This keystore opens even while its service is unavailable, so it needs no separate
            // step to connect.
            KeystoreConfig::Azure(azure) => {
                let environment = AzureEnvironment::read(process_variable);
                AzureStore::open(azure, environment)
                    .await
                    .map(Self::ready)
                    .map_err(open_error)
            }
            KeystoreConfig::Fortanix(config) => Self::remote(FortanixStore::new(config), |store| {
                Box::pin(store.connect())
            }),
            KeystoreConfig::KeySecure(config) => {
                Self::remote(KeySecureStore::new(config), |store| {
                    Box::pin(store.connect())
                })
            }
            KeystoreConfig::Entrust(config) => {
                Self::remote(EntrustStore::new(config), |store| Box::pin(store.connect()))
            }
            KeystoreConfig::Kes(kes) => {
                Self::remote(KesStore::new(&kes), |store| Box::pin(store.connect()))
            }
            // Only the cluster keystore gets here: `check_supported` has rejected keystores that
            // this build doesn't include.
            _ => Err(NodeError::OpenStore(
                "the keys of a cluster can only be reached through its nodes".into(),
            )),
        }
    }

    /// Logs in to the service of the keystore, if it has one, and checks the settings. Can be
    /// repeated.
    ///
    /// # Errors
    ///
    /// [`NodeError::KeystoreUnavailable`] if a retry may succeed, and [`NodeError::OpenStore`]
    /// otherwise.
    pub(crate) async fn connect(&self) -> Result<(), NodeError> {
        let Some(connect) = &self.connect else {
            return Ok(());
        };
        connect().await.map_err(|error| {
            if error.is_transient() {
                NodeError::KeystoreUnavailable(error.to_string())
            } else {
                open_error(error)
            }
        })
    }

    async fn into_connected(self) -> Result<Arc<dyn KeyStore>, NodeError> {
        self.connect().await.map(|()| self.store)
    }
}

/// Opens the configured keystore like [`open`], but fails if its directory doesn't exist.
///
/// # Errors
///
/// [`NodeError`] if the directory doesn't exist or [`open`] fails.
pub async fn open_existing(config: KeystoreConfig) -> Result<Arc<dyn KeyStore>, NodeError> {
    UnconnectedKeystore::existing(config)
        .await?
        .into_connected()
        .await
}

/// Opens the configured keystore. For a remote keystore, this logs in and spawns its tasks on the
/// current runtime.
///
/// # Errors
///
/// [`NodeError`] if this build doesn't include the keystore, or it can't be opened.
pub async fn open(config: KeystoreConfig) -> Result<Arc<dyn KeyStore>, NodeError> {
    UnconnectedKeystore::new(config)
        .await?
        .into_connected()
        .await
}

/// Creates a client for an external service that [wraps](keswick_crypto::at_rest::WrappedRootKey)
/// root keys. `section` names its configuration section. No request is sent yet. The client runs
/// its tasks on the current runtime.
///
/// # Errors
///
/// [`NodeError::Cluster`] if a setting is invalid, or this build doesn't include the service.
pub(crate) fn wrapping_key(
    config: WrappingKeyConfig,
    section: &str,
) -> Result<Box<dyn WrappingKey>, NodeError> {
    let invalid = |error: RestOpenError| NodeError::Cluster(error.message_for_section(section));

    Ok(match config {
        WrappingKeyConfig::Vault(vault) => {
            Box::new(VaultWrappingKey::new(*vault).map_err(invalid)?)
        }
        WrappingKeyConfig::Azure(azure, key) => {
            let environment = AzureEnvironment::read(process_variable);
            Box::new(AzureWrappingKey::new(azure, &key, environment).map_err(invalid)?)
        }
        WrappingKeyConfig::Kes(kes, key) => {
            Box::new(KesWrappingKey::new(&kes, &key).map_err(invalid)?)
        }
        #[cfg(feature = "aws")]
        WrappingKeyConfig::Aws(aws) => {
            Box::new(AwsWrappingKey::new(aws::settings(aws)).map_err(invalid)?)
        }
        #[cfg(feature = "gcp")]
        WrappingKeyConfig::Gcp(gcp, key) => {
            Box::new(GcpWrappingKey::new(&gcp::settings(gcp), &key).map_err(invalid)?)
        }
        #[cfg(feature = "pkcs11")]
        WrappingKeyConfig::Pkcs11(settings) => Box::new(Pkcs11WrappingKey::new(Pkcs11Config {
            module: settings.module,
            token: settings.token,
            pin: settings.pin,
            key: settings.key,
        })),
        #[cfg(not(all(feature = "aws", feature = "gcp", feature = "pkcs11")))]
        other => {
            return Err(NodeError::Cluster(format!(
                "{section}: this program was built without the feature '{}'",
                other.section()
            )));
        }
    })
}

/// Creates a client for the folder of `url` in the object store `store`. No request is sent yet.
///
/// # Errors
///
/// [`RestOpenError`] if a setting is invalid, or this build doesn't include S3.
pub fn bucket(url: &S3Url, store: S3Config) -> Result<Arc<dyn Bucket>, RestOpenError> {
    #[cfg(feature = "aws")]
    return Ok(Arc::new(aws::bucket(url, store)?));
    #[cfg(not(feature = "aws"))]
    {
        let _ = (url, store);
        let problem = "this program was built without the feature 'aws'";
        Err(RestOpenError::new("s3", "url", problem))
    }
}

/// Returns an environment variable, or `None` if it is unset or empty.
#[cfg(any(feature = "aws", feature = "gcp"))]
fn env_variable(name: &str) -> Option<String> {
    process_variable(name).filter(|value| !value.is_empty())
}

fn open_error(error: impl std::fmt::Display) -> NodeError {
    NodeError::OpenStore(error.to_string())
}
