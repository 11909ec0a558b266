//! The connection to an engine of Vault or OpenBao, for the commands that import from it.

use http::Method;
use keswick_base::limits::REMOTE_LISTING_BYTES_MAX;
use keswick_base::secret::SecretString;
use keswick_http_client::{
    ClientSettings, HttpClient, Redirects, RemoteError, RemoteResponse, Request, TlsOptions,
};
use keswick_keystore::quota::QuotaWaiter;
use keswick_keystore::remote::IntoStoreError as _;
use reqwest::Url;
use serde::de::DeserializeOwned;

use super::api::{STORE, in_namespace, refusal, with_token};
use super::path::engine_path;
use super::wire::Reply;

/// An engine from which keys or secrets are copied.
pub struct SourceEngine {
    client: HttpClient,
    token: SecretString,
    namespace: String,
    /// Path of the engine, starting with `/v1/`.
    engine: String,
    quota: QuotaWaiter,
    /// Called each time that a request waits for a rate limit.
    pub on_wait: fn(),
}

impl SourceEngine {
    /// Creates a client for the engine at `mount`, without connecting. `namespace` may be empty.
    ///
    /// # Errors
    ///
    /// A message if the address, the mount or a TLS file is invalid.
    pub fn new(
        address: &str,
        mount: &str,
        namespace: &str,
        token: SecretString,
        tls: TlsOptions,
    ) -> Result<Self, String> {
        let address = Url::parse(address)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https"));
        let address =
            address.ok_or("the address must be a URL such as https://vault.example.org:8200")?;

        let settings = ClientSettings {
            tls,
            redirects: Redirects::AnyHost,
            ..ClientSettings::new(STORE, vec![address])
        };

        Ok(Self {
            client: HttpClient::new(settings).map_err(|error| error.to_string())?,
            token,
            quota: QuotaWaiter::default(),
            on_wait: || {},
            namespace: namespace.to_owned(),
            engine: engine_path(&[], mount, &[]).ok_or("the mount must not contain '..'")?,
        })
    }

    /// Returns the path of the engine below `/v1/`.
    pub(super) fn mount(&self) -> &str {
        self.engine.trim_start_matches("/v1/")
    }

    pub(super) fn request(&self, method: Method, segments: &[&str]) -> Request {
        Request::new(
            method,
            self.engine.clone() + &Request::path_of(segments.iter().copied()),
        )
    }

    pub(super) async fn send(
        &self,
        request: Request,
        what: &str,
    ) -> Result<RemoteResponse, RemoteError> {
        let request = in_namespace(
            request.response_bytes_max(REMOTE_LISTING_BYTES_MAX),
            &self.namespace,
        )?;
        let request = with_token(request, self.token.expose())?;
        let what = format!("failed to {what}");

        // The outer error stands for a rate limit.
        let attempt = || async {
            match self.client.send(&request).await {
                Ok(response) if response.status == 429 => {
                    (self.on_wait)();
                    Err(refusal(&response, &what).into_store(STORE))
                }
                Ok(response) if !(200..300).contains(&response.status) => {
                    Ok(Err(refusal(&response, &what)))
                }
                result => Ok(result),
            }
        };

        let result = self.quota.run(attempt).await;
        result.map_err(|_| RemoteError::Refused {
            what,
            status: 429,
            message: "the rate limit does not end".to_owned(),
        })?
    }
}

pub(super) fn data<T: DeserializeOwned>(response: &RemoteResponse) -> Result<T, RemoteError> {
    let data = response.json::<Reply<T>>()?.data;
    data.ok_or_else(|| RemoteError::Malformed("the response has no data".to_owned()))
}
