//! Reads the first byte of an object, to learn whether it is encrypted and readable.

use std::time::Duration;

use http::Method;
use http::header::RANGE;
use keswick_http_client::{RemoteError, RemoteResponse, Request};

use super::{InspectedStore, ObjectVersion, StoreError};
use crate::aws::s3::{ENCRYPTION, ENCRYPTION_KEY, encode, header, key_name};

/// Size of a response that is read. It suffices for an error.
const RESPONSE_BYTES: usize = 16 << 10;

/// How long the content may take after the headers.
const CONTENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Parts of the messages with which stores demand the customer's key of an object.
const CUSTOMER_KEY_MESSAGES: [&str; 2] = ["form of Server Side Encryption", "Customer provided"];

/// Codes with the status 400 that concern the request, and not the object.
const REQUEST_ERRORS: [&str; 6] = [
    "AuthorizationHeaderMalformed",
    "ExpiredToken",
    "InvalidToken",
    "RequestTimeout",
    "XMinioInvalidObjectName",
    "XMinioInvalidResourceName",
];

/// What the read of one version of an object has shown.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ObjectState {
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
        /// Name of its key, if the store names one.
        key: Option<String>,
        /// The store's error.
        cause: String,
    },
    /// Nothing is known, for this reason.
    NotChecked(String),
}

impl InspectedStore {
    /// Reads the first byte of `version`, unless that is in a remote tier. Returns `None` if the
    /// version was deleted in the meantime.
    pub async fn object_state(&self, bucket: &str, version: &ObjectVersion) -> Option<ObjectState> {
        let state = self.read_state(bucket, version).await;
        state.unwrap_or_else(|error| Some(ObjectState::NotChecked(error.to_string())))
    }

    async fn read_state(
        &self,
        bucket: &str,
        version: &ObjectVersion,
    ) -> Result<Option<ObjectState>, RemoteError> {
        let path = object_path(bucket, version)?;
        if version.is_remote {
            let response = self
                .send(&Method::HEAD, Request::new(Method::HEAD, path))
                .await?;
            return match (response.status, encryption_of(&response, version)) {
                (200, state @ (ObjectState::Plain | ObjectState::Empty)) => Ok(Some(state)),
                (404, _) if !self.is_listed(bucket, version).await? => Ok(None),
                _ => Err(RemoteError::Unusable(
                    "not read from its remote tier".to_owned(),
                )),
            };
        }

        let whole = Request::new(Method::GET, path.clone())
            .response_bytes_max(RESPONSE_BYTES)
            .with_partial_read(CONTENT_TIMEOUT);
        let first_byte = match version.is_empty {
            true => whole.clone(),
            false => whole.clone().header(RANGE, "bytes=0-0")?,
        };

        let mut result = self.send(&Method::GET, first_byte).await;
        if fails_only_range(&result) {
            result = self.send(&Method::GET, whole).await;
        }

        let response = result?;
        match response.status {
            200 | 206 if response.body.is_empty() && !version.is_empty => Err(
                RemoteError::Malformed("the store has sent no content".to_owned()),
            ),
            200 | 206 => Ok(Some(encryption_of(&response, version))),
            _ => {
                self.state_after_error(bucket, version, path, &response)
                    .await
            }
        }
    }

    async fn state_after_error(
        &self,
        bucket: &str,
        version: &ObjectVersion,
        path: String,
        response: &RemoteResponse,
    ) -> Result<Option<ObjectState>, RemoteError> {
        let error = StoreError::of(response);
        let needs_customer_key = CUSTOMER_KEY_MESSAGES
            .iter()
            .any(|text| error.message.contains(text));
        let is_about_object = !error.code.is_empty() && !REQUEST_ERRORS.contains(&&*error.code);

        match response.status {
            _ if error.is_about_keys() => {}
            400 if needs_customer_key => return Ok(Some(ObjectState::CustomerKey)),
            400 | 500 | 501 if is_about_object => {}
            404 | 405 if !self.is_listed(bucket, version).await? => return Ok(None),
            _ => return Err(StoreError::refusal(response, "read the object")),
        }

        // MinIO names the key in the response to HEAD, even if it can't use that key.
        let head = self
            .send(&Method::HEAD, Request::new(Method::HEAD, path))
            .await;
        Ok(Some(ObjectState::Unreadable {
            key: head
                .ok()
                .and_then(|head| header(&head, &ENCRYPTION_KEY).map(key_name)),
            // A message may contain the object's name, which would make each cause different.
            cause: error.text().replace(&format!("/{}", version.name), "/..."),
        }))
    }

    /// Returns whether the store still lists `version`, or may list it on a later page.
    async fn is_listed(&self, bucket: &str, version: &ObjectVersion) -> Result<bool, RemoteError> {
        let page = self.versions(bucket, &version.name, None, 1000).await;
        let page = page.map_err(|failure| failure.error)?;

        let is_same = |other: &ObjectVersion| other.name == version.name && other.id == version.id;
        let has_more_versions = page.next.is_some()
            && page
                .versions
                .last()
                .is_none_or(|last| last.name == version.name);
        Ok(page.versions.iter().any(is_same) || has_more_versions)
    }
}

fn object_path(bucket: &str, version: &ObjectVersion) -> Result<String, RemoteError> {
    // The HTTP library resolves these segments, and would read another object.
    if version
        .name
        .split('/')
        .any(|part| matches!(part, "." | ".."))
    {
        let problem = "a name with the segment '.' or '..' cannot be requested";
        return Err(RemoteError::Unusable(problem.to_owned()));
    }

    let path = Request::path_of([bucket].into_iter().chain(version.name.split('/')));
    Ok(match &version.id {
        Some(id) => format!("{path}?versionId={}", encode(id)),
        None => path,
    })
}

/// Returns whether a read without a range may succeed. SeaweedFS fails ranges of encrypted objects.
fn fails_only_range(result: &Result<RemoteResponse, RemoteError>) -> bool {
    match result {
        Ok(response) if response.status == 500 => !StoreError::of(response).is_about_keys(),
        Ok(response) => response.status == 416,
        Err(error) => matches!(error, RemoteError::Broken { .. }),
    }
}

/// Returns the state that the headers of a successful `response` show.
fn encryption_of(response: &RemoteResponse, version: &ObjectVersion) -> ObjectState {
    match header(response, &ENCRYPTION_KEY) {
        Some(id) => ObjectState::Encrypted(Some(key_name(id))),
        None if response.headers.contains_key(ENCRYPTION) => ObjectState::Encrypted(None),
        None if version.is_empty => ObjectState::Empty,
        None => ObjectState::Plain,
    }
}
