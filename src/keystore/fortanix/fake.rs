//! Test helpers that open the keystore on a fake SDKMS.

use serde_json::json;

use super::{FortanixConfig, FortanixStore};
use crate::base::base64;
use crate::base::secret::SecretString;
use crate::keystore::fakes::RunningFake;
pub(super) use crate::keystore::fakes::fortanix::*;

/// A running fake SDKMS server.
pub(super) type FakeSdkms = RunningFake<State>;

impl RunningFake<State> {
    pub(super) fn config(&self) -> FortanixConfig {
        FortanixConfig {
            endpoint: format!("{}/", self.server.url()),
            group_id: String::new(),
            api_key: SecretString::new(API_KEY.to_owned()),
            ca: None,
        }
    }

    pub(super) async fn open(&self) -> FortanixStore {
        let opened = FortanixStore::open(self.config()).await;
        opened.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Stores an object in the format of MinIO KES.
    pub(super) fn put(&self, name: &str, value: &[u8]) {
        let object = json!({
            "obj_type": "OPAQUE", "name": name, "key_ops": ["EXPORT", "APPMANAGEABLE"],
            "value": base64::encode(value), "enabled": true,
        });
        self.state().objects.insert(name.to_owned(), object);
    }
}
