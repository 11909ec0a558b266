//! Test helpers that open the keystore on a fake CipherTrust Manager.

use keswick_base::secret::SecretString;
use keswick_test_services::RunningFake;
pub(super) use keswick_test_services::keysecure::*;
use serde_json::json;

use super::{KeySecureConfig, KeySecureStore};

/// A running fake CipherTrust Manager.
pub(super) struct FakeManager(RunningFake<State>);

impl std::ops::Deref for FakeManager {
    type Target = RunningFake<State>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl FakeManager {
    pub(super) fn start() -> Self {
        Self(RunningFake::start())
    }

    pub(super) fn config(&self) -> KeySecureConfig {
        KeySecureConfig {
            endpoint: self.server.url(),
            token: SecretString::new(REFRESH_TOKEN.to_owned()),
            domain: String::new(),
            ca: None,
        }
    }

    pub(super) async fn open(&self) -> KeySecureStore {
        KeySecureStore::open(self.config())
            .await
            .unwrap_or_else(|error| panic!("{error}"))
    }

    /// Stores a secret in the format of MinIO KES.
    pub(super) fn put(&self, name: &str, value: &str) {
        let secret = json!({ "dataType": "seed", "material": value, "name": name });
        self.state().secrets.insert(name.to_owned(), secret);
    }
}
