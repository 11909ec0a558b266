//! Test helpers that open the keystore on a fake SDKMS.

use keswick_base::secret::SecretString;
use keswick_base::text::base64;
use keswick_test_services::RunningFake;
pub(super) use keswick_test_services::fortanix::*;
use serde_json::json;

use super::{FortanixConfig, FortanixStore};

/// A running fake SDKMS server.
pub(super) struct FakeSdkms(RunningFake<State>);

impl std::ops::Deref for FakeSdkms {
    type Target = RunningFake<State>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl FakeSdkms {
    pub(super) fn start() -> Self {
        Self(RunningFake::start())
    }

    pub(super) fn config(&self) -> FortanixConfig {
        FortanixConfig {
            endpoint: format!("{}/", self.server.url()),
            group_id: String::new(),
            api_key: SecretString::new(API_KEY.to_owned()),
            ca: None,
        }
    }

    pub(super) async fn open(&self) -> FortanixStore {
        FortanixStore::open(self.config())
            .await
            .unwrap_or_else(|error| panic!("{error}"))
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
