//! Test helpers that open the keystore on a fake KeyControl vault.

use super::{EntrustConfig, EntrustStore};
use crate::base::base64;
use crate::base::secret::SecretString;
use crate::keystore::fakes::RunningFake;
pub(super) use crate::keystore::fakes::entrust::*;

/// A running fake KeyControl server.
pub(super) type FakeKeyControl = RunningFake<State>;

impl RunningFake<State> {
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
        let opened = EntrustStore::open(self.config()).await;
        opened.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Stores a secret in the format of MinIO KES.
    pub(super) fn put(&self, name: &str, value: &[u8]) {
        let data = base64::encode(value);
        self.state().secrets.insert(name.to_owned(), data);
    }
}
