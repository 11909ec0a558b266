//! The connection to an engine of Vault or OpenBao, for the commands that import from it.
//!
//! Every request goes to the active node. A standby that is cut off still responds, but without the
//! newest keys. If the servers report a replication index, a request demands the newest data, which
//! makes a standby forward it. Otherwise the request is sent to the active node's own address.

use std::sync::atomic::{AtomicBool, Ordering};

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
use serde_json::{Map, Value};

use super::active::{ActiveNode, UnusableAddress};
use super::api::{STORE, in_namespace, refusal, with_token};
use super::listing::{FIRST_PAGE, LIMITED_LISTING, ONE_PAGE};
use super::path::engine_path;
use super::progress::{Freshness, ReplicationProgress};
use super::wire::{Names, Reply};

/// An engine from which keys or secrets are copied.
pub struct SourceEngine {
    client: HttpClient,
    token: SecretString,
    namespace: String,
    /// Path of the engine, starting with `/v1/`.
    engine: String,
    progress: ReplicationProgress,
    /// Whether a response has shown if the servers report their replication index.
    has_probed: AtomicBool,
    rate_limit_waiter: QuotaWaiter,
    /// Called each time that a request waits for a rate limit.
    pub on_wait: fn(),
    /// The active node's address, if it is unusable. The engines of one server can share this.
    pub unusable_address: UnusableAddress,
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
            .filter(|url| matches!(url.scheme(), "http" | "https"))
            .ok_or("the address must be a URL such as https://vault.example.org:8200")?;

        let settings = ClientSettings {
            tls,
            redirects: Redirects::AnyHost,
            ..ClientSettings::new(STORE, vec![address])
        };

        Ok(Self {
            client: HttpClient::new(settings).map_err(|error| error.to_string())?,
            token,
            progress: ReplicationProgress::default(),
            has_probed: AtomicBool::new(false),
            rate_limit_waiter: QuotaWaiter::default(),
            on_wait: || {},
            unusable_address: UnusableAddress::default(),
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

    /// Sends `request` to the active node, and waits while a rate limit rejects it. Fails unless
    /// the response has a 2xx status. `what` names the operation in errors.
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

        // An attempt returns `Err` only to make the waiter repeat it. `Ok` holds the final result.
        let attempt = || async {
            match self.send_expecting_success(&request, &what).await {
                Err(rate_limited @ RemoteError::Refused { status: 429, .. }) => {
                    (self.on_wait)();
                    Err(rate_limited.into_store(STORE))
                }
                final_result => Ok(final_result),
            }
        };

        let outcome = self.rate_limit_waiter.run(attempt).await;
        match outcome {
            Ok(final_result) => final_result,
            Err(_still_rate_limited) => Err(RemoteError::Refused {
                what,
                status: 429,
                message: "the rate limit does not end".to_owned(),
            }),
        }
    }

    /// Sends `request` to the active node, and turns a status other than 2xx into an error.
    async fn send_expecting_success(
        &self,
        request: &Request,
        what: &str,
    ) -> Result<RemoteResponse, RemoteError> {
        let response = self.send_to_active_node(request).await?;
        match response.status {
            200..300 => Ok(response),
            _ => Err(refusal(&response, what)),
        }
    }

    /// Returns all entries of the folder at the URL path `folder`. A missing folder has none. Fails
    /// if a policy limits listings.
    pub(super) async fn list(&self, folder: &str, what: &str) -> Result<Vec<String>, RemoteError> {
        let fetch = async |query| {
            let request = Request::new(Method::GET, format!("{folder}{query}"));
            match self.send(request, what).await {
                Err(RemoteError::Refused { status: 404, .. }) => Ok(Vec::new()),
                response => entries(&response?),
            }
        };

        match fetch(ONE_PAGE).await {
            Err(RemoteError::Refused {
                what,
                status: status @ 403,
                ..
            }) => {
                // This fails too if the token may not list the folder at all.
                fetch(FIRST_PAGE).await?;
                let message = LIMITED_LISTING.to_owned();
                Err(RemoteError::Refused {
                    what,
                    status,
                    message,
                })
            }
            entries => entries,
        }
    }

    async fn send_to_active_node(&self, request: &Request) -> Result<RemoteResponse, RemoteError> {
        // Send the very first read as a probe, to learn whether the servers report a replication
        // index. The response may be stale, so the read is repeated below unless it has failed.
        if request.is_read() && !self.has_probed.load(Ordering::Acquire) {
            let response = self.client.send(request).await?;
            if !matches!(response.status, 200..300 | 404) {
                return Ok(response);
            }
            self.progress.record_index(&response.headers);
            self.has_probed.store(true, Ordering::Release);
        }

        let active = ActiveNode {
            client: &self.client,
            setting: "--from",
            unusable: &self.unusable_address,
        };
        // The cluster's ID comes with the replication index, so it is known only if there is one.
        let reports_index = self.progress.cluster().is_some();
        let response = if !reports_index && let Some(address) = active.find().await? {
            let response = self.client.send_once_to(request, &address).await?;
            // If the node is no longer active, its response may have been stale.
            active.confirm(&address).await?;
            response
        } else {
            // A standby forwards requests that require newer data than it has.
            let request = self
                .progress
                .require_freshness(Freshness::Newest, request.clone())?;
            self.client.send(&request).await?
        };

        self.progress.record_index(&response.headers);
        Ok(response)
    }
}

/// Returns the entries in the `response` to a listing.
fn entries(response: &RemoteResponse) -> Result<Vec<String>, RemoteError> {
    // HashiCorp Vault omits `keys` for a folder that has been emptied.
    let is_empty = || data::<Map<String, Value>>(response).is_ok_and(|data| data.is_empty());
    match data::<Names>(response) {
        Err(_) if is_empty() => Ok(Vec::new()),
        names => Ok(names?.keys),
    }
}

/// Parses the `data` field of a Vault response.
pub(super) fn data<T: DeserializeOwned>(response: &RemoteResponse) -> Result<T, RemoteError> {
    response
        .json::<Reply<T>>()?
        .data
        .ok_or_else(|| RemoteError::Malformed("the response has no data".to_owned()))
}

#[cfg(test)]
mod tests {
    use keswick_test_services::server::{FakeResponse, FakeServer};
    use serde_json::json;

    use super::*;

    /// Starts an active Vault that advertises `api_addr`, and responds to a listing with `listing`.
    fn start(api_addr: String, listing: Value) -> FakeServer {
        FakeServer::start(move |request| {
            let body = match &*request.path {
                "/v1/sys/leader" => json!({"ha_enabled": true, "leader_address": api_addr}),
                "/v1/sys/health" => json!({"initialized": true, "sealed": false, "standby": false}),
                _ => json!({ "data": listing }),
            };
            FakeResponse::json(200, &body)
        })
    }

    fn open(vault: &FakeServer) -> SourceEngine {
        let token = SecretString::new("token".to_owned());
        SourceEngine::new(&vault.url(), "kv", "", token, TlsOptions::default()).expect("a source")
    }

    #[tokio::test]
    async fn an_unusable_address_is_tried_once_for_all_engines() {
        let pod = FakeServer::start(|_| FakeResponse::text(200, "another service"));
        let vault = start(pod.url(), json!({"keys": ["a"]}));
        let (first, mut second) = (open(&vault), open(&vault));
        second.unusable_address = first.unusable_address.clone();

        for source in [&first, &first, &second] {
            assert_eq!(
                source.list("/v1/kv/", "list").await,
                Ok(vec!["a".to_owned()])
            );
        }
        assert_eq!(pod.log().len(), 1);
    }

    #[tokio::test]
    async fn only_empty_data_is_an_empty_folder() {
        for (listing, expected) in [(json!({}), Some(Vec::new())), (json!({"a": "b"}), None)] {
            let vault = start("no URL".to_owned(), listing);
            assert_eq!(open(&vault).list("/v1/kv/", "list").await.ok(), expected);
        }
    }
}
