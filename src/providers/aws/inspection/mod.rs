//! Asks an object store how it encrypts, for `kes diagnose --store`. Every request only reads.
//!
//! [`InspectedStore`] sends the requests. `listing` has those for buckets, `objects` reads one
//! object, and `minio` has MinIO's own routes.

mod listing;
mod minio;
mod objects;

use std::sync::OnceLock;
use std::time::Duration;

use http::Method;
use keswick_base::tasks::backoff::with_jitter;
use keswick_base::text::printable::truncate;
use keswick_http_client::{
    ClientSettings, HttpClient, RemoteError, RemoteResponse, Request, RetryPolicy, Roots,
    TlsOptions,
};
use reqwest::Url;
use serde::Deserialize;

pub use self::listing::{BucketRule, ListingError, ObjectVersion, PageMarker, VersionPage};
pub use self::minio::KmsStatus;
pub use self::objects::ObjectState;
use super::credentials::Credentials;
use super::open::url;
use super::s3::{BUCKET_REGION, header, signed};
use super::{StaticCredentials, xml};

/// Timeout for one request. A listing of MinIO may decrypt each of its objects.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Pauses before a request is repeated, after a broken connection or if the store is busy.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(1)];

/// Maximum size of the part of an error message that is kept.
const MESSAGE_BYTES_MAX: usize = 300;

/// How to reach a store.
pub struct StoreAccess {
    /// URL of the store, without a bucket.
    pub endpoint: String,
    /// Region for signatures, until the store names another one.
    pub region: String,
    /// Credentials for signatures.
    pub credentials: StaticCredentials,
    /// Authorities that are trusted to verify the store.
    pub roots: Roots,
}

/// A client that reads the settings and objects of one store.
pub struct InspectedStore {
    client: HttpClient,
    endpoint: Url,
    credentials: Credentials,
    region: String,
    /// The region that the store has demanded instead of `region`.
    demanded_region: OnceLock<String>,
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
        let is_of_ceph = self.message.contains("Failed to retrieve the actual key");
        self.code.starts_with("kms:") || self.code == "XMinioEncryptionError" || is_of_ceph
    }

    /// Returns the error of the operation `what`, which has ended with `response`.
    fn refusal(response: &RemoteResponse, what: &str) -> RemoteError {
        RemoteError::Refused {
            what: what.to_owned(),
            status: response.status,
            message: Self::of(response).text(),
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
    pub fn new(access: StoreAccess, requests_max: usize) -> Result<Self, RemoteError> {
        let endpoint = url(&access.endpoint).map_err(|_| {
            RemoteError::Unusable("the address of the store is not a valid URL".to_owned())
        })?;

        let client = HttpClient::new(ClientSettings {
            tls: TlsOptions {
                roots: access.roots,
                client_certificate: None,
            },
            // An error about one object must not open the circuit breaker.
            failure_of: |_| None,
            requests_max,
            attempt_timeout: REQUEST_TIMEOUT,
            request_timeout: REQUEST_TIMEOUT,
            ..ClientSettings::new("object store", vec![endpoint.clone()])
        });

        Ok(Self {
            client: client.map_err(|error| RemoteError::Unusable(error.to_string()))?,
            endpoint,
            credentials: Credentials::new(&access.credentials),
            region: access.region,
            demanded_region: OnceLock::new(),
        })
    }

    /// Returns the URL of the store.
    pub fn url(&self) -> &str {
        self.endpoint.as_str().trim_end_matches('/')
    }

    async fn get(&self, path: String) -> Result<RemoteResponse, RemoteError> {
        self.send(&Method::GET, Request::new(Method::GET, path))
            .await
    }

    /// Signs and sends `request`, which has this `method`. Returns the response with any status.
    ///
    /// A status of 500 is not retried, because MinIO returns it for every object of a disabled key.
    async fn send(&self, method: &Method, request: Request) -> Result<RemoteResponse, RemoteError> {
        let url = format!("{}{}", self.url(), request.path);
        let request = request.retry_policy(RetryPolicy::IfNoEffect);
        let mut pauses = RETRY_PAUSES.into_iter();

        loop {
            let region = self.demanded_region.get().unwrap_or(&self.region);
            let signed = signed(request.clone(), method, &url, region, &self.credentials)?;
            let result = self.client.send(&signed).await;

            let may_succeed_later = match &result {
                Ok(response) if response.status == 400 => self.adopt_region(response, region),
                Ok(response) => response.status == 503,
                Err(error) => matches!(error, RemoteError::Broken { .. }),
            };
            match pauses.next().filter(|_| may_succeed_later) {
                Some(pause) => tokio::time::sleep(with_jitter(pause, 0.25)).await,
                None => return result,
            }
        }
    }

    /// Returns whether `response` demands another region than `used`, and uses that from now on. An
    /// alias of `mc` has no region.
    fn adopt_region(&self, response: &RemoteResponse, used: &str) -> bool {
        let in_header = || header(response, &BUCKET_REGION).map(str::to_owned);
        let demanded = xml::field(&response.body, "Error", "Region").or_else(in_header);
        let demanded = demanded.filter(|region| !region.is_empty() && region != used);
        demanded.is_some_and(|region| self.demanded_region.get_or_init(|| region) != used)
    }
}
