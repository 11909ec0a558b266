//! Fetches service account tokens from the GCP metadata server of a VM, container or pod.

use http::Method;
use http::header::HeaderName;
use keswick_http_client::{Cause, IssuedToken, RemoteError};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::CredentialsError;
use super::oauth::{Endpoint, TokenResponse};

const HOST: &str = "metadata.google.internal";
const FLAVOR: HeaderName = HeaderName::from_static("metadata-flavor");

/// Client of the GCP metadata server.
pub(super) struct MetadataServer {
    endpoint: Endpoint,
}

impl MetadataServer {
    pub(super) fn new(host: Option<&str>, scopes: &[&str]) -> Result<Self, CredentialsError> {
        let scopes = scopes.join(",");
        let scopes = utf8_percent_encode(&scopes, NON_ALPHANUMERIC);
        let url = format!(
            "http://{}/computeMetadata/v1/instance/service-accounts/default/token?scopes={scopes}",
            host.unwrap_or(HOST)
        );

        // Bypass any proxy, because it can't reach this machine's metadata server.
        let endpoint = Endpoint::without_proxy(&url)?;
        Ok(Self { endpoint })
    }

    pub(super) async fn issue(&self) -> Result<IssuedToken, RemoteError> {
        let request = self
            .endpoint
            .request(Method::GET)
            .header(FLAVOR, "Google")?;

        let operation = "get the token of this machine's service account";
        let response = self.endpoint.send(operation, &request).await;
        let response = response.map_err(|error| match error {
            // The metadata server is the last source of credentials. If it is unreachable, name the
            // other sources too.
            RemoteError::Connect { origin, reason } => {
                let text = format!(
                    "{reason} (no other credentials found: neither in the configuration, nor in \
                     GOOGLE_APPLICATION_CREDENTIALS, nor those of gcloud)"
                );
                let reason = Cause { text, ..reason };
                RemoteError::Connect { origin, reason }
            }
            other => other,
        })?;

        Ok(response.json::<TokenResponse>()?.into_issued_token())
    }
}
