//! Opens the configured keystore.

#[cfg(feature = "aws")]
mod aws;
#[cfg(feature = "gcp")]
mod gcp;

use std::sync::Arc;

use super::error::NodeError;
use crate::config::KeystoreConfig;
use crate::config::env::process_variable;
use crate::config::keystore::WrappingKeyConfig;
use crate::keystore::KeyStore;
#[cfg(feature = "aws")]
use crate::keystore::aws::AwsWrappingKey;
use crate::keystore::azure::{AzureEnvironment, AzureStore, AzureWrappingKey};
use crate::keystore::encrypted_fs::EncryptedFsStore;
use crate::keystore::entrust::EntrustStore;
use crate::keystore::fortanix::FortanixStore;
use crate::keystore::fs::FsStore;
#[cfg(feature = "gcp")]
use crate::keystore::gcp::GcpWrappingKey;
use crate::keystore::kes::{KesStore, KesWrappingKey};
use crate::keystore::keysecure::KeySecureStore;
#[cfg(feature = "pkcs11")]
use crate::keystore::pkcs11::{Pkcs11Config, Pkcs11WrappingKey};
use crate::keystore::rest::RestOpenError;
use crate::keystore::vault::{VaultStore, VaultWrappingKey};
use crate::keystore::wrapping::WrappingKey;

/// Opens the configured keystore without creating its directory, so that a mistyped path doesn't look like an empty
/// keystore.
///
/// # Errors
///
/// [`NodeError`] if the directory doesn't exist or [`open`] fails.
pub async fn open_existing(config: KeystoreConfig) -> Result<Arc<dyn KeyStore>, NodeError> {
    match config.directory().filter(|directory| !directory.exists()) {
        Some(missing) => Err(NodeError::OpenStore(format!(
            "open {}: no such file or directory",
            missing.display()
        ))),
        None => open(config).await,
    }
}

/// Opens the configured keystore. For a remote keystore, this logs in and spawns its tasks on the current runtime.
///
/// # Errors
///
/// [`NodeError`] if this build doesn't include the keystore, or it can't be opened.
pub async fn open(config: KeystoreConfig) -> Result<Arc<dyn KeyStore>, NodeError> {
    config.check_supported()?;
    match config {
        KeystoreConfig::Fs(fs) => {
            let store = FsStore::open(&fs.path).map_err(open_error)?;
            Ok(Arc::new(store))
        }
        KeystoreConfig::EncryptedFs(fs) => {
            let store =
                EncryptedFsStore::open(&fs.path, &fs.master_key_path, &fs.master_key_cipher)
                    .map_err(open_error)?;
            Ok(Arc::new(store))
        }
        KeystoreConfig::Vault(vault) => {
            let store = VaultStore::open(*vault).await.map_err(open_error)?;
            Ok(Arc::new(store))
        }
        #[cfg(feature = "aws")]
        KeystoreConfig::Aws(aws) => aws::open(aws).await,
        #[cfg(feature = "gcp")]
        KeystoreConfig::Gcp(gcp) => gcp::open(gcp).await,
        KeystoreConfig::Azure(azure) => {
            let environment = AzureEnvironment::read(process_variable);
            let store = AzureStore::open(azure, environment).await;
            Ok(Arc::new(store.map_err(open_error)?))
        }
        KeystoreConfig::Fortanix(fortanix) => {
            let store = FortanixStore::open(fortanix).await.map_err(open_error)?;
            Ok(Arc::new(store))
        }
        KeystoreConfig::KeySecure(keysecure) => {
            let store = KeySecureStore::open(keysecure).await.map_err(open_error)?;
            Ok(Arc::new(store))
        }
        KeystoreConfig::Entrust(entrust) => {
            let store = EntrustStore::open(entrust).await.map_err(open_error)?;
            Ok(Arc::new(store))
        }
        KeystoreConfig::Kes(kes) => {
            let store = KesStore::open(kes).await.map_err(open_error)?;
            Ok(Arc::new(store))
        }
        // Only the cluster keystore gets here: `check_supported` has rejected keystores that this build doesn't include.
        _ => Err(NodeError::OpenStore(
            "the keys of a cluster can only be reached through its nodes".into(),
        )),
    }
}

/// Creates a client for an external service that wraps root keys. `section` names its configuration section. No request
/// is sent yet. The client runs its tasks on the current runtime.
///
/// # Errors
///
/// [`NodeError::Cluster`] if a setting is invalid, or this build doesn't include the service.
pub fn wrapping_key(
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

/// Returns an environment variable, or `None` if it is unset or empty.
#[cfg(any(feature = "aws", feature = "gcp"))]
fn env_variable(name: &str) -> Option<String> {
    process_variable(name).filter(|value| !value.is_empty())
}

fn open_error(error: impl std::fmt::Display) -> NodeError {
    NodeError::OpenStore(error.to_string())
}
