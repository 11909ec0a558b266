//! Wraps this server's secrets with a key in Vault's transit engine.

use keswick_base::secret::SecretBytes;
use keswick_crypto::at_rest::RootKeyId;
use keswick_keystore::StoreFuture;
use keswick_keystore::rest::RestOpenError;
use keswick_keystore::wrapping::{RequiredRootKeys, WrappingKey};

use super::api::{Api, failed};
use super::config::VaultConfig;
use super::open::{parent_segment_error, setting_error};
use super::transit::TransitKeyPaths;

/// A wrapping key in Vault's transit engine.
pub struct VaultWrappingKey {
    api: Api,
    transit: TransitKeyPaths,
    /// The transit service may itself be a Keswick cluster. Each `unwrap` records here which
    /// [root keys](keswick_crypto::at_rest::RootKey) that cluster needs in order to start. A node
    /// uses them to detect that it depends on its own cluster. Stays empty with a real Vault.
    required_root_keys: RequiredRootKeys,
}

impl VaultWrappingKey {
    /// Creates a client for the transit key in `config`, ignoring the K/V settings. Sends no
    /// request. Must be called on a Tokio runtime.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if a setting is invalid. The error names the setting.
    pub fn new(config: VaultConfig) -> Result<Self, RestOpenError> {
        let transit = config
            .transit
            .as_ref()
            .ok_or_else(|| setting_error("transit", "not specified"))?;
        let transit =
            TransitKeyPaths::new(transit).ok_or_else(|| parent_segment_error("transit"))?;
        Ok(Self {
            api: Api::new(config)?,
            transit,
            required_root_keys: RequiredRootKeys::default(),
        })
    }
}

impl WrappingKey for VaultWrappingKey {
    fn wrap<'a>(&'a self, secret: &'a [u8]) -> StoreFuture<'a, Vec<u8>> {
        Box::pin(async move {
            let wrapped = self.transit.wrap(&self.api, secret).await?;
            Ok(wrapped.expose().as_bytes().to_vec())
        })
    }

    fn unwrap<'a>(&'a self, wrapped: &'a [u8]) -> StoreFuture<'a, SecretBytes> {
        Box::pin(async move {
            let text = std::str::from_utf8(wrapped)
                .map_err(|_| failed("the transit engine has not wrapped this"))?;
            self.transit
                .unwrap(&self.api, text, Some(&self.required_root_keys))
                .await
        })
    }

    fn required_root_keys(&self) -> Vec<RootKeyId> {
        self.required_root_keys.ids()
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        Box::pin(async {
            self.api.session.close().await;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use keswick_keystore::StoreError;

    use super::super::config::VaultTransit;
    use super::*;
    use crate::vault::test_service::FakeVault;

    fn key(vault: &FakeVault, name: &str) -> VaultWrappingKey {
        let mut config = vault.config("v1");
        config.transit = Some(VaultTransit {
            engine: "transit".to_owned(),
            key: name.to_owned(),
        });
        VaultWrappingKey::new(config).unwrap_or_else(|error| panic!("{error}"))
    }

    #[tokio::test]
    async fn only_the_wrapping_key_can_unwrap_a_secret() {
        let vault = FakeVault::start();
        let wrapped = key(&vault, "a").wrap(b"secret").await.expect("wrapped");
        assert!(wrapped.starts_with(b"vault:v1:"));
        let unwrapped = key(&vault, "a").unwrap(&wrapped).await.expect("unwrapped");
        assert_eq!(unwrapped.expose(), b"secret");
        let refused = key(&vault, "b")
            .unwrap(&wrapped)
            .await
            .map(|_| ())
            .expect_err("another key");
        assert!(matches!(refused, StoreError::Failed { .. }), "{refused}");
    }

    #[tokio::test]
    async fn a_sealed_vault_causes_a_transient_error() {
        let vault = FakeVault::start();
        let key = key(&vault, "a");
        let wrapped = key.wrap(b"secret").await.expect("wrapped");
        vault.state().sealed = true;
        let refused = key.unwrap(&wrapped).await.map(|_| ()).expect_err("sealed");
        let is_transient = matches!(
            refused,
            StoreError::Unavailable { .. } | StoreError::Unreachable { .. }
        );
        assert!(is_transient, "{refused:?}");
    }
}
