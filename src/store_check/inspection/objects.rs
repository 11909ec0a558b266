//! Reads the first byte of an object, to learn whether it is encrypted and readable.
//!
//! A store may have moved an object's content to a *remote tier*, which is another storage service.
//! Such content is only read if the caller allows it.
//!
//! The [`Obstacle`] of a [`SkippedCheck`] classifies why an object could not be checked.

use std::time::Duration;

use http::header::ETAG;
use http::{HeaderName, Method};
use keswick_http_client::{RemoteError, RemoteResponse, Request};
use keswick_providers::aws::s3::{ENCRYPTION, ENCRYPTION_KEY, encode, header, key_name};
use serde::{Deserialize, Serialize};

use super::{InspectedStore, ObjectVersion, Obstacle, SkippedCheck, StoreError};

/// Maximum number of bytes that are read of a response. This is enough for an error body.
const RESPONSE_BYTES: usize = 16 << 10;

/// How long the content may take after the headers.
const CONTENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Parts of the messages with which stores demand the customer's key of an object.
const CUSTOMER_KEY_MESSAGES: [&str; 2] = ["form of Server Side Encryption", "Customer provided"];

/// Codes with the status 400 that concern the request, and not the object.
const REQUEST_ERRORS: [&str; 4] = [
    "AuthorizationHeaderMalformed",
    "RequestTimeout",
    "XMinioInvalidObjectName",
    "XMinioInvalidResourceName",
];

/// Header with the result of an object's replication.
const REPLICATION_STATUS: HeaderName = HeaderName::from_static("x-amz-replication-status");

/// What the read of one version of an object has shown.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ObjectReading {
    /// Whether the object is encrypted and readable.
    pub(crate) state: ObjectState,
    /// Whether the store reports that it has failed to replicate the object.
    pub(crate) has_failed_replication: bool,
}

impl From<ObjectState> for ObjectReading {
    fn from(state: ObjectState) -> Self {
        Self {
            state,
            has_failed_replication: false,
        }
    }
}

/// Whether an object is encrypted and readable.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ObjectState {
    /// The store has decrypted it, with this key if it names one.
    Encrypted(Option<String>),
    /// Only a client that sends the object's own key can read it.
    CustomerKey,
    /// It is not encrypted, but has no content.
    Empty,
    /// Its content is not encrypted.
    Plain,
    /// The store fails to read it.
    Unreadable {
        /// Name of its key, if [`InspectedStore::key_of`] has found one.
        key: Option<String>,
        /// The store's error.
        cause: String,
    },
    /// Nothing is known, for this reason.
    NotChecked(SkippedCheck),
}

impl InspectedStore {
    /// Reads the first byte of `version`. If that is in a remote tier and `reads_tiers` is false,
    /// reads only the headers. Returns `None` if the version was deleted in the meantime.
    pub(crate) async fn read_object(
        &self,
        bucket: &str,
        version: &ObjectVersion,
        reads_tiers: bool,
    ) -> Option<ObjectReading> {
        let reading = match object_path(bucket, version) {
            Err(gap) => Err(gap),
            Ok(path) if version.is_remote && !reads_tiers => {
                self.read_headers(bucket, version, path).await
            }
            Ok(path) => self.read_content(bucket, version, path).await,
        };
        reading.unwrap_or_else(|gap| Some(ObjectState::NotChecked(gap).into()))
    }

    /// Reads only the headers of a version in a remote tier. They can show that it is not
    /// encrypted, but not that the store can decrypt it, so an encrypted version stays unchecked.
    async fn read_headers(
        &self,
        bucket: &str,
        version: &ObjectVersion,
        path: String,
    ) -> Result<Option<ObjectReading>, SkippedCheck> {
        let response = self
            .send(&Method::HEAD, Request::new(Method::HEAD, path))
            .await?;
        let gap = SkippedCheck::new(Obstacle::Tier, "not read from its remote tier");

        match response.status {
            200 => {
                let mut reading = reading_of(&response, version)?;
                if matches!(reading.state, ObjectState::Encrypted(_)) {
                    reading.state = ObjectState::NotChecked(gap);
                }
                Ok(Some(reading))
            }
            404 if !self.is_listed(bucket, version).await? => Ok(None),
            429 | 500.. => Err(StoreError::refusal(&response, "describe the object")),
            _ => Err(gap),
        }
    }

    async fn read_content(
        &self,
        bucket: &str,
        version: &ObjectVersion,
        path: String,
    ) -> Result<Option<ObjectReading>, SkippedCheck> {
        // A caching proxy would otherwise fetch the whole object, and keep it in plain text.
        let separator = if path.contains('?') { '&' } else { '?' };
        let uncacheable = format!("{path}{separator}response-cache-control=no-store");
        let request = Request::new(Method::GET, uncacheable)
            .response_bytes_max(RESPONSE_BYTES)
            .with_partial_read(CONTENT_TIMEOUT);

        let range = (!version.is_empty).then_some("bytes=0-0");
        let mut result = self
            .send_with_range(&Method::GET, request.clone(), range)
            .await;
        if may_succeed_without_range(&result) {
            result = self.send(&Method::GET, request).await;
        }

        let response = result?;
        match response.status {
            200 | 206 if response.body.is_empty() && !version.is_empty => {
                Err(SkippedCheck::malformed("has no content"))
            }
            200 | 206 => reading_of(&response, version).map(Some),
            _ => {
                let state = self.state_after_error(bucket, version, &response);
                Ok(state.await?.map(ObjectReading::from))
            }
        }
    }

    /// Interprets the error `response` to a read of `version`. Returns `None` if the version was
    /// deleted in the meantime, and a [`SkippedCheck`] if the error says nothing about the object.
    async fn state_after_error(
        &self,
        bucket: &str,
        version: &ObjectVersion,
        response: &RemoteResponse,
    ) -> Result<Option<ObjectState>, SkippedCheck> {
        let error = StoreError::of(response);
        let unreadable = || ObjectState::Unreadable {
            key: None,
            // A message may contain the object's name, which would make each cause different.
            cause: error.text().replace(&format!("/{}", version.name), "/..."),
        };
        if error.is_about_keys() {
            return Ok(Some(unreadable()));
        }

        let needs_customer_key = CUSTOMER_KEY_MESSAGES
            .iter()
            .any(|text| error.message.contains(text));
        if response.status == 400 && needs_customer_key {
            return Ok(Some(ObjectState::CustomerKey));
        }

        let may_be_deleted = matches!(response.status, 404 | 405);
        if may_be_deleted && !self.is_listed(bucket, version).await? {
            return Ok(None);
        }

        let mut gap = StoreError::refusal(response, "read the object");
        let is_about_object = is_about_object(&error, gap.obstacle);

        // With this code, S3 reports content that is archived and must be restored first.
        let is_archived = error.code == "InvalidObjectState";
        if version.is_remote && (is_about_object || is_archived) {
            gap.obstacle = Obstacle::TierFailure;
            return Err(gap);
        }

        // Other statuses, such as a 502 or 504 from a gateway, don't prove a fault of the object.
        if is_about_object && matches!(response.status, 400 | 500 | 501) {
            return Ok(Some(unreadable()));
        }
        Err(gap)
    }

    /// Returns the name of the key of `version`, or `None` if the store names none. MinIO names it
    /// even if it can't use that key.
    pub(crate) async fn key_of(&self, bucket: &str, version: &ObjectVersion) -> Option<String> {
        let request = Request::new(Method::HEAD, object_path(bucket, version).ok()?);
        let response = self.send(&Method::HEAD, request).await.ok()?;
        header(&response, &ENCRYPTION_KEY).map(key_name)
    }

    /// Returns whether the store still lists `version`, or may list it on a later page.
    async fn is_listed(&self, bucket: &str, version: &ObjectVersion) -> Result<bool, SkippedCheck> {
        let page = self.versions(bucket, &version.name, None, 1000).await?;

        let is_same = |other: &ObjectVersion| other.name == version.name && other.id == version.id;
        // The next page can have more versions of this object, unless this page has already reached
        // another name.
        let has_more_versions = page.next.is_some()
            && page
                .versions
                .last()
                .is_none_or(|last| last.name == version.name);
        Ok(page.versions.iter().any(is_same) || has_more_versions)
    }
}

/// Returns whether `error` is an S3 error for which only the object remains as a cause. That rules
/// out errors about the credentials, an overload or the form of the request.
fn is_about_object(error: &StoreError, obstacle: Obstacle) -> bool {
    matches!(obstacle, Obstacle::ServerError | Obstacle::Unexpected)
        && !error.code.is_empty()
        && !REQUEST_ERRORS.contains(&&*error.code)
}

fn object_path(bucket: &str, version: &ObjectVersion) -> Result<String, SkippedCheck> {
    // The HTTP library resolves these segments, and would read another object.
    if version
        .name
        .split('/')
        .any(|part| matches!(part, "." | ".."))
    {
        let problem = "a name with the segment '.' or '..' cannot be requested";
        return Err(SkippedCheck::new(Obstacle::Name, problem));
    }

    let path = Request::path_of([bucket].into_iter().chain(version.name.split('/')));
    Ok(match &version.id {
        Some(id) => format!("{path}?versionId={}", encode(id)),
        None => path,
    })
}

/// Returns whether a read without a range may succeed. SeaweedFS fails ranges of encrypted objects.
fn may_succeed_without_range(result: &Result<RemoteResponse, RemoteError>) -> bool {
    match result {
        Ok(response) if response.status == 500 => !StoreError::of(response).is_about_keys(),
        Ok(response) => response.status == 416,
        Err(error) => matches!(error, RemoteError::Broken { .. }),
    }
}

/// Returns what the headers of a successful `response` show.
fn reading_of(
    response: &RemoteResponse,
    version: &ObjectVersion,
) -> Result<ObjectReading, SkippedCheck> {
    let state = match header(response, &ENCRYPTION_KEY) {
        Some(id) => ObjectState::Encrypted(Some(key_name(id))),
        None if response.headers.contains_key(ENCRYPTION) => ObjectState::Encrypted(None),
        None if version.is_empty => ObjectState::Empty,
        None if response.headers.contains_key(ETAG) => ObjectState::Plain,
        // Without an ETag, this may be the page of a proxy, not an unencrypted object.
        None => return Err(SkippedCheck::malformed("is not an object")),
    };
    Ok(ObjectReading {
        state,
        has_failed_replication: header(response, &REPLICATION_STATUS) == Some("FAILED"),
    })
}
