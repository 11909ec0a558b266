//! An HTTP request to a remote service, independent of the address that will receive it.

use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{HeaderMap, Method};
use keswick_base::text::base64;
use serde::{Serialize, Serializer};
use zeroize::Zeroizing;

use crate::error::RemoteError;

/// Maximum size of a response from an external keystore, except for listings.
const REMOTE_RESPONSE_BYTES_MAX: usize = 2 << 20;

/// Whether a request may be retried when the outcome of an attempt is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RetryPolicy {
    /// Retry, because the request is idempotent or the service refuses a duplicate. The response
    /// shows whether an earlier attempt [may have taken
    /// effect](super::RemoteResponse::may_have_been_done).
    Always,
    /// Retry only if the earlier attempt certainly had no effect.
    IfNoEffect,
}

/// An HTTP request. Must not implement `Debug`, because it may contain secrets. Clones share the
/// body.
#[derive(Clone)]
pub struct Request {
    pub(crate) method: Method,
    /// Percent-encoded path, including any query.
    pub path: String,
    pub(crate) headers: HeaderMap,
    /// Request body. Wiped when the last clone is dropped.
    pub(crate) body: Option<Bytes>,
    pub(crate) retry_policy: RetryPolicy,
    pub(crate) response_bytes_max: usize,
    /// How long the start of the response body is read, or `None` if the whole body is needed.
    pub(crate) partial_read: Option<Duration>,
    /// Whether a single attempt may use the whole request timeout.
    pub(crate) takes_long: bool,
    /// Whether the request changes nothing.
    is_read: bool,
}

impl Request {
    /// Creates a request without a body. `path` must start with a slash and be percent-encoded (see
    /// [`Self::path_of`]). By default `GET`, `PUT` and `DELETE` may be retried;
    /// [`Self::retry_policy`] overrides this.
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        let retry_policy = if method.is_idempotent() {
            RetryPolicy::Always
        } else {
            RetryPolicy::IfNoEffect
        };

        Self {
            is_read: method.is_safe(),
            method,
            path: path.into(),
            headers: HeaderMap::new(),
            body: None,
            retry_policy,
            response_bytes_max: REMOTE_RESPONSE_BYTES_MAX,
            partial_read: None,
            takes_long: false,
        }
    }

    /// Joins `segments` into a path and percent-encodes each one, including any slashes in it.
    pub fn path_of<'a>(segments: impl IntoIterator<Item = &'a str>) -> String {
        use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
        const SEGMENT_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC
            .remove(b'-')
            .remove(b'_')
            .remove(b'.')
            .remove(b'~');

        let mut path = String::new();
        for segment in segments {
            path.push('/');
            path.extend(utf8_percent_encode(segment, SEGMENT_ENCODE_SET));
        }
        path
    }

    /// Sets whether the request may be retried.
    pub fn retry_policy(self, retry_policy: RetryPolicy) -> Self {
        Self {
            retry_policy,
            ..self
        }
    }

    /// Marks a request that changes nothing, whatever its method is. Such a request may be retried.
    pub fn read_only(self) -> Self {
        Self {
            is_read: true,
            retry_policy: RetryPolicy::Always,
            ..self
        }
    }

    /// Lets a single attempt use the whole request timeout, for slow operations.
    pub fn with_long_timeout(self) -> Self {
        Self {
            takes_long: true,
            ..self
        }
    }

    /// Sets the maximum response size in bytes.
    pub fn response_bytes_max(self, response_bytes_max: usize) -> Self {
        Self {
            response_bytes_max,
            ..self
        }
    }

    /// Reads only the part of the response body that arrives within `time`, and that fits into the
    /// maximum size. For a stream that never ends, or a body of which the start suffices.
    pub fn with_partial_read(self, time: Duration) -> Self {
        Self {
            partial_read: Some(time),
            ..self
        }
    }

    /// Sets a header.
    ///
    /// # Errors
    ///
    /// [`RemoteError::Unusable`] if `value` contains characters that are invalid in a header.
    pub fn header(mut self, name: HeaderName, value: &str) -> Result<Self, RemoteError> {
        let value = header_value(&name, value)?;
        self.headers.insert(name, value);
        Ok(self)
    }

    /// Sets a header and marks it as sensitive.
    ///
    /// # Errors
    ///
    /// [`RemoteError::Unusable`] if `value` contains characters that are invalid in a header.
    pub fn secret_header(mut self, name: HeaderName, value: &str) -> Result<Self, RemoteError> {
        let mut value = header_value(&name, value)?;
        value.set_sensitive(true);
        self.headers.insert(name, value);
        Ok(self)
    }

    /// Sets the body. The caller sets the [`CONTENT_TYPE`] header.
    pub fn body(self, body: Zeroizing<Vec<u8>>) -> Self {
        Self {
            body: Some(Bytes::from_owner(body)),
            ..self
        }
    }

    /// Sets the body to `value` as JSON, and sets the content type.
    ///
    /// # Errors
    ///
    /// [`RemoteError::Unusable`] if `value` can't be serialized.
    pub fn json(mut self, value: &impl Serialize) -> Result<Self, RemoteError> {
        let body = to_json(value)?;
        self.headers
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        Ok(self.body(body))
    }

    /// Returns whether the request changes nothing.
    pub fn is_read(&self) -> bool {
        self.is_read
    }

    #[cfg(any(test, feature = "test-util"))]
    /// Returns the value of the header `name`, if the request has it.
    pub fn header_value(&self, name: &HeaderName) -> Option<&[u8]> {
        self.headers.get(name).map(HeaderValue::as_bytes)
    }

    /// Returns the names and values of the headers that are ASCII text, for request signing.
    pub fn text_headers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.headers
            .iter()
            .filter_map(|(name, value)| Some((name.as_str(), value.to_str().ok()?)))
    }

    /// Returns the body, for request signing.
    pub fn body_bytes(&self) -> &[u8] {
        self.body.as_deref().unwrap_or_default()
    }

    /// Returns the method and the path without its query, for messages.
    pub(crate) fn label(&self) -> String {
        let path = self.path.split('?').next().unwrap_or_default();
        format!("{} {path}", self.method)
    }
}

fn header_value(name: &HeaderName, value: &str) -> Result<HeaderValue, RemoteError> {
    // Don't include the value in the error, because it may be secret.
    HeaderValue::from_str(value).map_err(|_| {
        RemoteError::Unusable(format!(
            "the value for header {name} contains a control character"
        ))
    })
}

/// Serializes `value` into a buffer that is wiped on drop. Measures the length first, because a
/// growing buffer would leave copies in memory.
fn to_json(value: &impl Serialize) -> Result<Zeroizing<Vec<u8>>, RemoteError> {
    struct Length(usize);
    impl std::io::Write for Length {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    let serialize_error = |error: serde_json::Error| RemoteError::Unusable(error.to_string());
    let mut length = Length(0);
    serde_json::to_writer(&mut length, value).map_err(serialize_error)?;

    let mut body = Zeroizing::new(Vec::with_capacity(length.0));
    serde_json::to_writer(&mut *body, value).map_err(serialize_error)?;
    Ok(body)
}

/// Serializes secret bytes as base64 and wipes the temporary copy. For use with `serialize_with`.
///
/// # Errors
///
/// Any error of the serializer.
pub fn as_base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    let length = bytes.len().div_ceil(3) * 4;
    let mut text = Zeroizing::new(String::with_capacity(length));
    base64::encode_into(bytes, &mut text);
    serializer.serialize_str(&text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_are_encoded_as_a_whole() {
        assert_eq!(
            Request::path_of(["v1", "my kv", "a/b?c", "key_1-~."]),
            "/v1/my%20kv/a%2Fb%3Fc/key_1-~."
        );
    }

    #[test]
    fn only_idempotent_methods_are_retried_by_default() {
        assert_eq!(
            Request::new(Method::GET, "/").retry_policy,
            RetryPolicy::Always
        );
        assert_eq!(
            Request::new(Method::PUT, "/").retry_policy,
            RetryPolicy::Always
        );
        assert_eq!(
            Request::new(Method::POST, "/").retry_policy,
            RetryPolicy::IfNoEffect
        );
    }

    #[test]
    fn messages_name_neither_query_nor_secrets() {
        let request = Request::new(Method::GET, "/v1/key?token=geheim");
        assert_eq!(request.label(), "GET /v1/key");
        let refused = request.secret_header(http::header::AUTHORIZATION, "geheim\n");
        let error = refused.err().expect("refused").to_string();
        assert!(!error.contains("geheim"), "{error}");
    }
}
