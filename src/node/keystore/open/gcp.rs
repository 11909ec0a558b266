//! Builds the settings of GCP Secret Manager.

use std::path::PathBuf;

use keswick_base::limits::METADATA_STARTUP_TIMEOUT;
use keswick_base::os::system;
use keswick_config::keystore::GcpConfig;
use keswick_providers::gcp::{AmbientCredentials, GcpSettings, ServiceAccount};

use super::env_variable;

pub(super) fn settings(config: GcpConfig) -> GcpSettings {
    let account = ServiceAccount {
        client_email: config.client_email,
        client_id: config.client_id,
        private_key_id: config.private_key_id,
        private_key: config.private_key,
    };

    // Look for credentials where the Google Cloud tools do.
    let folder = match env_variable("CLOUDSDK_CONFIG") {
        Some(folder) => Some(PathBuf::from(folder)),
        None => env_variable(system::HOME_VARIABLE)
            .map(|home| PathBuf::from(home).join(system::GCLOUD_DIRECTORY)),
    };

    GcpSettings {
        project_id: config.project_id,
        endpoint: config.endpoint,
        scopes: config.scopes,
        locations: config.locations,
        service_account: (!account.is_empty()).then_some(account),
        ambient: AmbientCredentials {
            file: env_variable("GOOGLE_APPLICATION_CREDENTIALS").map(PathBuf::from),
            user_file: folder.map(|folder| folder.join("application_default_credentials.json")),
            metadata_host: env_variable("GCE_METADATA_HOST"),
            startup_timeout: METADATA_STARTUP_TIMEOUT,
        },
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use aws_lc_rs::encoding::AsDer as _;
    use aws_lc_rs::rsa::{KeyPair, KeySize};
    use keswick_base::text::base64;
    use keswick_config as config;
    use keswick_test_services::server::{FakeResponse, FakeServer};

    use crate::keystore::open::open;

    const DOCUMENT: &str = include_str!("../../../docs/deploy/keystores.md");

    /// Returns the configuration from the documentation, with a service account and `endpoint`
    /// filled in.
    fn documented_config(endpoint: &str) -> String {
        let section = DOCUMENT.split("## GCP Secret Manager").nth(1);
        let block = section.and_then(|section| section.split("```yaml\n").nth(1));
        let block = block.and_then(|block| block.split("```").next());
        let key = KeyPair::generate(KeySize::Rsa2048).expect("a key");
        let der = base64::encode(key.as_der().expect("DER").as_ref());
        let key = format!("-----BEGIN PRIVATE KEY-----\\n{der}\\n-----END PRIVATE KEY-----\\n");
        block
            .expect("a block of YAML")
            .replace("${GCP_CLIENT_EMAIL}", "kes@my-project")
            .replace("${GCP_CLIENT_ID}", "'1'")
            .replace("${GCP_PRIVATE_KEY_ID}", "key")
            .replace("${GCP_PRIVATE_KEY}", &format!("'{key}'"))
            .replace(
                "project_id:",
                &format!("endpoint: {endpoint}\n      project_id:"),
            )
    }

    #[tokio::test]
    async fn the_documented_configuration_works() {
        let tokens = Arc::new(Mutex::new(Vec::new()));
        let recorded_tokens = Arc::clone(&tokens);
        let server = FakeServer::start(move |request| {
            if let Some(token) = request.header("authorization") {
                recorded_tokens
                    .lock()
                    .expect("tokens")
                    .push(token.to_owned());
            }
            FakeResponse::json(200, &serde_json::json!({}))
        });

        let folder = tempfile::TempDir::new().expect("a folder");
        let path = folder.path().join("config.yml");
        let store = documented_config(&server.url());
        let head = "version: v1\nadmin: {identity: root}\ntls: {key: k, cert: c}\n";
        std::fs::write(&path, format!("{head}{store}")).expect("written");
        let config = config::load(&path).expect("a configuration");

        let store = open(config.keystore).await.expect("open");
        assert_eq!(
            store.describe().to_string(),
            "GCP SecretManager: Project=my-project"
        );

        let page = store.list("", None, 1).await.expect("a listing");
        assert!(page.names.is_empty());
        let tokens = tokens.lock().expect("tokens");
        let is_signed =
            |token: &String| token.starts_with("Bearer ") && token.matches('.').count() == 2;
        assert!(tokens.len() == 2 && tokens.iter().all(is_signed));
    }
}
