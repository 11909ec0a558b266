//! HTTP responses of remote keystore services.

use std::fmt;

use http::HeaderMap;
use keswick_base::secret::{SecretBytes, SecretString};
use serde::Deserialize;
use serde::de::{DeserializeOwned, Deserializer, Visitor};
use zeroize::Zeroizing;

use crate::error::RemoteError;

/// Maximum number of characters quoted from a service's error message.
const EXCERPT_CHARS: usize = 300;

/// An HTTP response with any status. The body is wiped on drop.
pub struct RemoteResponse {
    /// HTTP status code.
    pub status: u16,
    /// Response headers.
    pub headers: HeaderMap,
    /// Complete response body.
    pub body: Zeroizing<Vec<u8>>,
    /// Method and path of the request, for error messages. Only for services whose paths contain no
    /// secrets.
    pub request_line: String,
    /// Whether an earlier attempt of this request may have taken effect. If so, that attempt may be
    /// the cause of an error status.
    pub may_have_been_done: bool,
}

impl RemoteResponse {
    /// Parses the body as JSON.
    ///
    /// # Errors
    ///
    /// [`RemoteError::Malformed`] if parsing fails. The error doesn't quote the body.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, RemoteError> {
        serde_json::from_slice(&self.body).map_err(|error| {
            let line = error.line();
            let column = error.column();
            RemoteError::Malformed(format!(
                "unexpected content in a response of {} bytes, at line {line} column {column}",
                self.body.len()
            ))
        })
    }

    /// Converts this response into an error. `operation` is for its message.
    ///
    /// `explain` extracts the error message. If it finds none, the start of the body is quoted, so
    /// don't use this on responses that may contain secrets.
    pub fn refused(
        &self,
        operation: &str,
        explain: impl FnOnce(&Self) -> Option<String>,
    ) -> RemoteError {
        let message = explain(self).filter(|message| !message.is_empty());
        RemoteError::Refused {
            what: operation.to_owned(),
            status: self.status,
            message: printable(&message.unwrap_or_else(|| self.text())),
        }
    }

    fn text(&self) -> String {
        let is_text = self
            .headers
            .get(http::header::CONTENT_TYPE)
            .is_none_or(|kind| {
                let kind = kind.as_bytes();
                kind.starts_with(b"application/json") || kind.starts_with(b"text/plain")
            });

        match String::from_utf8_lossy(&self.body) {
            text if is_text && !text.trim().is_empty() => text.into_owned(),
            _ => "no explanation".to_owned(),
        }
    }
}

/// Replaces control characters with spaces and truncates `text`, so that it is safe to log.
fn printable(text: &str) -> String {
    text.trim()
        .chars()
        .map(|char| if char.is_control() { ' ' } else { char })
        .take(EXCERPT_CHARS)
        .collect()
}

/// A secret string in a JSON response.
#[derive(Clone)]
pub struct SecretText(pub SecretString);

impl SecretText {
    /// Converts the string into secret bytes.
    pub fn into_bytes(self) -> SecretBytes {
        SecretBytes::new(self.0.expose().as_bytes().to_vec())
    }
}

impl<'de> Deserialize<'de> for SecretText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;
        impl Visitor<'_> for Text {
            type Value = SecretText;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a text")
            }

            fn visit_str<E>(self, text: &str) -> Result<SecretText, E> {
                Ok(SecretText(SecretString::new(text.to_owned())))
            }

            fn visit_string<E>(self, text: String) -> Result<SecretText, E> {
                Ok(SecretText(SecretString::new(text)))
            }
        }

        deserializer.deserialize_str(Text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response_with_body(body: &str) -> RemoteResponse {
        RemoteResponse {
            status: 418,
            headers: HeaderMap::new(),
            body: Zeroizing::new(body.as_bytes().to_vec()),
            request_line: String::new(),
            may_have_been_done: false,
        }
    }

    #[test]
    fn a_parse_error_does_not_quote_the_body() {
        #[derive(Deserialize)]
        struct Expected {
            #[allow(dead_code, reason = "only its type matters")]
            secret: u32,
        }
        let error = response_with_body(r#"{"secret": "geheim"}"#)
            .json::<Expected>()
            .err()
            .expect("no number")
            .to_string();
        assert!(!error.contains("geheim"), "{error}");
    }

    #[test]
    fn error_messages_are_one_bounded_line() {
        let long = "a\u{1b}[31m\n".repeat(1000);
        let error = response_with_body(&long)
            .refused("read", |_| None)
            .to_string();
        assert!(error.starts_with("read: HTTP 418: a [31m"), "{error}");
        assert!(error.len() < 400 && !error.contains('\n'), "{error}");
        let error = response_with_body(" ").refused("read", |_| Some(String::new()));
        assert_eq!(error.to_string(), "read: HTTP 418: no explanation");
    }

    #[test]
    fn secrets_are_read_with_their_escapes() {
        let read: Vec<SecretText> = response_with_body(r#"["a", "b\u00e4"]"#)
            .json()
            .expect("two texts");
        let texts: Vec<&str> = read.iter().map(|text| text.0.expose()).collect();
        assert_eq!(texts, ["a", "b\u{e4}"]);
    }
}
