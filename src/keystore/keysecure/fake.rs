//! Test helpers that open the keystore on a fake CipherTrust Manager.

use serde_json::json;

use super::{KeySecureConfig, KeySecureStore};
use crate::base::secret::SecretString;
use crate::keystore::fakes::RunningFake;
pub(super) use crate::keystore::fakes::keysecure::*;

/// A running fake CipherTrust Manager.
pub(super) type FakeManager = RunningFake<State>;

impl RunningFake<State> {
    pub(super) fn config(&self) -> KeySecureConfig {
        KeySecureConfig {
            endpoint: self.server.url(),
            token: SecretString::new(REFRESH_TOKEN.to_owned()),
            domain: String::new(),
            ca: None,
        }
    }

    pub(super) async fn open(&self) -> KeySecureStore {
        let opened = KeySecureStore::open(self.config()).await;
        opened.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Stores a secret in the format of MinIO KES.
    pub(super) fn put(&self, name: &str, value: &str) {
        let secret = json!({ "dataType": "seed", "material": value, "name": name });
        self.state().secrets.insert(name.to_owned(), secret);
    }
}
