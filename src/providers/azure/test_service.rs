//! Test helpers that open the keystore on a fake Azure Key Vault.

use std::time::Duration;

use keswick_base::secret::SecretString;
use keswick_test_services::RunningFake;
pub(super) use keswick_test_services::azure::*;
use serde_json::json;

use super::config::{AzureEnvironment, AzureInternalSettings};
use super::{AzureAuthMethod, AzureConfig, AzureStore};

/// A running fake Key Vault.
pub(super) struct FakeVault(RunningFake<State>);

impl std::ops::Deref for FakeVault {
    type Target = RunningFake<State>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl FakeVault {
    pub(super) fn start() -> Self {
        Self(RunningFake::start())
    }

    pub(super) fn config(&self) -> AzureConfig {
        AzureConfig {
            endpoint: self.server.url(),
            login: AzureAuthMethod::Client {
                tenant_id: "tenant".to_owned(),
                client_id: "client".to_owned(),
                client_secret: SecretString::new(CLIENT_SECRET.to_owned()),
            },
        }
    }

    /// Returns settings that point the login and metadata services at this fake, and keep all
    /// delays short.
    pub(super) fn internal_settings(&self) -> AzureInternalSettings {
        AzureInternalSettings {
            settle_time: Duration::ZERO,
            deletion_timeout: Duration::from_secs(5),
            startup_timeout: Duration::ZERO,
            ..AzureInternalSettings::new(AzureEnvironment {
                authority_host: Some(self.server.url()),
                metadata_host: Some(self.server.url()),
                ..AzureEnvironment::default()
            })
        }
    }

    pub(super) async fn open(&self) -> AzureStore {
        AzureStore::open_with_settings(self.config(), self.internal_settings())
            .await
            .unwrap_or_else(|error| panic!("{error}"))
    }

    /// Adds a version to the secret `name`, with the given creation time.
    pub(super) fn add(&self, name: &str, version: &str, created: i64, value: &str) {
        let attributes = json!({ "enabled": true, "created": created, "updated": created });
        let stored = Version {
            value: value.to_owned(),
            attributes,
        };
        let mut state = self.state();
        let versions = state.secrets.entry(name.to_owned()).or_default();
        versions.insert(version.to_owned(), stored);
    }
}
