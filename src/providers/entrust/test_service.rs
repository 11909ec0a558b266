//! Test helpers that open the keystore on a fake KeyControl vault.

use keswick_base::secret::SecretString;
use keswick_base::text::base64;
use keswick_test_services::RunningFake;
pub(super) use keswick_test_services::entrust::*;

use super::{EntrustConfig, EntrustStore};

/// A running fake KeyControl server.
pub(super) struct FakeKeyControl(RunningFake<State>);

impl std::ops::Deref for FakeKeyControl {
    type Target = RunningFake<State>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl FakeKeyControl {
    pub(super) fn start() -> Self {
        Self(RunningFake::start())
    }

    pub(super) fn config(&self) -> EntrustConfig {
        EntrustConfig {
            endpoint: self.server.url(),
            vault_id: VAULT.to_owned(),
            box_id: BOX.to_owned(),
            username: USER.to_owned(),
            password: SecretString::new(PASSWORD.to_owned()),
            ca: None,
        }
    }

    pub(super) async fn open(&self) -> EntrustStore {
        EntrustStore::open(self.config())
            .await
            .unwrap_or_else(|error| panic!("{error}"))
    }

    /// Stores a secret in the format of MinIO KES.
    pub(super) fn put(&self, name: &str, value: &[u8]) {
        let data = base64::encode(value);
        self.state().secrets.insert(name.to_owned(), data);
    }
}
