//! Test helpers that open the keystore on a fake GCP Secret Manager.

use std::path::PathBuf;
use std::time::Duration;

use keswick_test_services::RunningFake;
pub(super) use keswick_test_services::gcp::*;

use super::{AmbientCredentials, GcpSettings, GcpStore};

/// A running fake GCP server.
pub(super) struct FakeGcp(RunningFake<State>);

impl std::ops::Deref for FakeGcp {
    type Target = RunningFake<State>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl FakeGcp {
    pub(super) fn start() -> Self {
        Self(RunningFake::start())
    }

    /// Returns settings that use this fake as both API endpoint and metadata server.
    pub(super) fn settings(&self) -> GcpSettings {
        GcpSettings {
            project_id: PROJECT.to_owned(),
            endpoint: self.server.url(),
            scopes: Vec::new(),
            locations: Vec::new(),
            service_account: None,
            ambient: AmbientCredentials {
                file: None,
                user_file: Some(PathBuf::from("/nonexistent/adc.json")),
                metadata_host: Some(self.server.address().to_string()),
                startup_timeout: Duration::ZERO,
            },
        }
    }

    pub(super) async fn open(&self) -> GcpStore {
        GcpStore::open(self.settings())
            .await
            .unwrap_or_else(|error| panic!("{error}"))
    }
}
