//! Asks an object store how it encrypts, for `kes diagnose --store`. Only
//! [`InspectedStore::set_rule`] changes the store.
//!
//! [`InspectedStore`] sends the requests. `listing` has those for buckets, and `objects` reads one
//! object. `minio` and `log` have MinIO's own routes. A request without a result returns a
//! [`SkippedCheck`].

mod listing;
mod log;
mod minio;
mod objects;
mod skipped_check;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::Method;
use http::header::{RANGE, SERVER};
use keswick_base::clock::Timestamp;
use keswick_base::tasks::backoff::with_jitter;
use keswick_base::text::printable::truncate;
use keswick_http_client::{
    ClientSettings, HttpClient, RemoteError, RemoteResponse, Request, RetryPolicy, Roots,
    TlsOptions,
};
use keswick_providers::aws::s3::{BUCKET_REGION, header, signed};
use keswick_providers::aws::{Credentials, StaticCredentials, url, xml};
use reqwest::Url;
use serde::Deserialize;

pub(crate) use self::listing::{BucketRule, ObjectVersion, PageMarker, VersionPage};
pub(crate) use self::log::{LOG_ENTRIES_MAX, LogView, TIERS_FAILURE};
pub(crate) use self::minio::{KeyServer, KmsStatus};
pub(crate) use self::objects::{ObjectReading, ObjectState};
pub(crate) use self::skipped_check::{Obstacle, SkippedCheck};

/// Timeout for one request. A listing of MinIO may decrypt each of its objects.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Delays before the first and the second retry, after a broken connection or if the store is busy.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(1)];

/// Maximum size of the part of an error message that is kept.
const MESSAGE_BYTES_MAX: usize = 300;

/// How to reach a store.
pub(crate) struct StoreAccess {
    /// URL of the store, without a bucket.
    pub(crate) endpoint: String,
    /// Region for signatures, until the store names another one.
    pub(crate) region: String,
    /// Credentials for signatures.
    pub(crate) credentials: StaticCredentials,
    /// Authorities that are trusted to verify the store.
    pub(crate) roots: Roots,
}

/// A client that reads the settings and objects of one store.
pub(crate) struct InspectedStore {
    client: HttpClient,
    endpoint: Url,
    roots: Roots,
    credentials: Arc<Credentials>,
    has_session_token: bool,
    region: String,
    /// The region that the store has demanded instead of `region`.
    demanded_region: OnceLock<String>,
    /// Whether a response has shown that the store is MinIO.
    is_minio: AtomicBool,
}

/// An error response, in the XML of S3 or in the JSON of MinIO's own routes.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StoreError {
    code: String,
    message: String,
}

impl StoreError {
    /// Parses an error response. Any other body gives empty fields.
    fn of(response: &RemoteResponse) -> Self {
        let field = |name| xml::field(&response.body, "Error", name);
        match field("Code") {
            Some(code) => Self {
                code,
                message: field("Message").unwrap_or_default(),
            },
            None => response.json().unwrap_or_default(),
        }
    }

    /// Returns whether the store blames its key server, or the lack of one.
    fn is_about_keys(&self) -> bool {
        let is_ceph_key_error = self.message.contains("Failed to retrieve the actual key");
        self.code.starts_with("kms:") || self.code == "XMinioEncryptionError" || is_ceph_key_error
    }

    /// Describes the failure of `operation` with the error in `response`.
    fn refusal(response: &RemoteResponse, operation: &str) -> SkippedCheck {
        let error = Self::of(response);
        let cause = format!("{operation}: HTTP {}: {}", response.status, error.text());
        SkippedCheck::new(error.obstacle(response.status), cause)
    }

    /// Classifies this error, which came with the HTTP status `status`.
    fn obstacle(&self, status: u16) -> Obstacle {
        if self.is_about_keys() {
            return Obstacle::UnreadableObject;
        }
        if self.message.contains("must be made to API port") {
            return Obstacle::Console;
        }

        match (status, &*self.code) {
            (429, _) | (_, "SlowDown") => Obstacle::Overload,
            (500.., _) => Obstacle::ServerError,
            (_, "InvalidAccessKeyId" | "InvalidToken" | "InvalidTokenId" | "ExpiredToken") => {
                Obstacle::Credentials
            }
            (_, "SignatureDoesNotMatch") | (400, "AccessDenied") => Obstacle::Signature,
            (_, "RequestTimeTooSkewed") => Obstacle::Clock,
            (_, "NoSuchBucket" | "InvalidBucketName") => Obstacle::NotFound,
            (403, code) if !code.is_empty() => Obstacle::Denied,
            _ => Obstacle::Unexpected,
        }
    }

    fn text(&self) -> String {
        let parts = [&self.code, &self.message].map(|part| truncate(part, MESSAGE_BYTES_MAX));
        match parts {
            ["", _] => "no explanation".to_owned(),
            [code, ""] => code.to_owned(),
            [code, message] => format!("{code}: {message}"),
        }
    }
}

impl InspectedStore {
    /// Creates a client that sends at most `requests_max` requests at a time. Sends none yet.
    ///
    /// # Errors
    ///
    /// [`RemoteError::Unusable`] if the endpoint or a file with certificates is invalid.
    pub(crate) fn new(access: StoreAccess, requests_max: usize) -> Result<Self, RemoteError> {
        let (client, endpoint) = http_client(&access.endpoint, &access.roots, requests_max)?;
        Ok(Self {
            client,
            endpoint,
            roots: access.roots,
            credentials: Arc::new(Credentials::new(&access.credentials)),
            has_session_token: !access.credentials.session_token.expose().is_empty(),
            region: access.region,
            demanded_region: OnceLock::new(),
            is_minio: AtomicBool::new(false),
        })
    }

    /// Creates a client for the server of this store at the URL `address`.
    ///
    /// # Errors
    ///
    /// [`SkippedCheck`] if the address is invalid.
    pub(crate) fn at_server(&self, address: &str) -> Result<Self, SkippedCheck> {
        let (client, endpoint) = http_client(address, &self.roots, 1)?;
        Ok(Self {
            client,
            endpoint,
            roots: self.roots.clone(),
            credentials: Arc::clone(&self.credentials),
            has_session_token: self.has_session_token,
            region: self.region.clone(),
            demanded_region: self.demanded_region.clone(),
            is_minio: AtomicBool::new(true),
        })
    }

    /// Returns the URL of the store.
    pub(crate) fn url(&self) -> &str {
        self.endpoint.as_str().trim_end_matches('/')
    }

    /// Returns whether a response has shown that the store is MinIO.
    pub(crate) fn is_known_as_minio(&self) -> bool {
        self.is_minio.load(Ordering::Relaxed)
    }

    async fn get(&self, path: String) -> Result<RemoteResponse, RemoteError> {
        self.send(&Method::GET, Request::new(Method::GET, path))
            .await
    }

    /// Signs and sends `request`, which has this `method`. Returns the response with any status.
    async fn send(&self, method: &Method, request: Request) -> Result<RemoteResponse, RemoteError> {
        self.send_with_range(method, request, None).await
    }

    /// Sends `request` like [`Self::send`], and asks only for the bytes in `range`, if any. Retries
    /// after a broken connection, throttling or a signature for the wrong region.
    async fn send_with_range(
        &self,
        method: &Method,
        request: Request,
        range: Option<&str>,
    ) -> Result<RemoteResponse, RemoteError> {
        let request = request.retry_policy(RetryPolicy::IfNoEffect);
        let mut delays = RETRY_DELAYS.into_iter();

        loop {
            let mut attempt = request.clone();
            attempt.path = uncached(&request.path);
            let url = format!("{}{}", self.url(), attempt.path);
            let region = self.demanded_region.get().unwrap_or(&self.region);
            let mut attempt = signed(attempt, method, &url, region, &self.credentials)?;
            // Don't sign the range, because a caching proxy drops that header.
            if let Some(range) = range {
                attempt = attempt.header(RANGE, range)?;
            }

            let result = self.client.send(&attempt).await;
            if let Ok(response) = &result
                && header(response, &SERVER).is_some_and(|server| server.starts_with("MinIO"))
            {
                self.is_minio.store(true, Ordering::Relaxed);
            }

            let may_succeed_later = match &result {
                Ok(response) => match response.status {
                    400 => self.adopt_region(response, region),
                    429 => true,
                    503 => StoreError::of(response).code == "SlowDown",
                    _ => false,
                },
                Err(error) => matches!(error, RemoteError::Broken { .. }),
            };
            match delays.next() {
                Some(delay) if may_succeed_later => {
                    tokio::time::sleep(with_jitter(delay, 0.25)).await;
                }
                _ => return result,
            }
        }
    }

    /// Switches to the region that `response` demands. Returns whether a retry would be signed for
    /// a region other than `used_region`.
    ///
    /// The configured region may be wrong, because the settings can come from an alias of MinIO's
    /// client `mc`, which has no region.
    fn adopt_region(&self, response: &RemoteResponse, used_region: &str) -> bool {
        let region_in_header = || header(response, &BUCKET_REGION).map(str::to_owned);
        let region_in_body = xml::field(&response.body, "Error", "Region");
        let Some(demanded) = region_in_body.or_else(region_in_header) else {
            return false;
        };
        if demanded.is_empty() || demanded == used_region {
            return false;
        }

        // The region changes only once: an earlier demand takes precedence over this one.
        let next_region = self.demanded_region.get_or_init(|| demanded);
        next_region != used_region
    }
}

fn http_client(
    endpoint: &str,
    roots: &Roots,
    requests_max: usize,
) -> Result<(HttpClient, Url), RemoteError> {
    // The report prints the URL, so it must not contain a password.
    let endpoint = url(endpoint)
        .ok()
        .filter(|url| url.password().is_none())
        .ok_or_else(|| {
            RemoteError::Unusable("the address of the store is not a valid URL".to_owned())
        })?;

    let client = HttpClient::new(ClientSettings {
        tls: TlsOptions {
            roots: roots.clone(),
            ..TlsOptions::default()
        },
        // An error about one object must not open the circuit breaker.
        failure_of: |_| None,
        requests_max,
        attempt_timeout: REQUEST_TIMEOUT,
        request_timeout: REQUEST_TIMEOUT,
        ..ClientSettings::new("object store", vec![endpoint.clone()])
    })
    .map_err(|error| RemoteError::Unusable(error.to_string()))?;
    Ok((client, endpoint))
}

/// Makes `path` unique, so that no proxy responds from its cache. Stores ignore the parameter
/// `x-id`, which the SDKs of AWS also send.
fn uncached(path: &str) -> String {
    let Timestamp { seconds, nanos } = Timestamp::now();
    let separator = if path.contains('?') { '&' } else { '?' };
    format!("{path}{separator}x-id=kes-{seconds}-{nanos}")
}
