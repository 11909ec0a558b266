//! Helpers for keystores with a plain REST API, on top of [`crate::remote`].

use std::time::{Duration, Instant};

use http::Method;
use keswick_base::secret::SecretBytes;
use keswick_base::text::base64;
use keswick_http_client::{
    ClientSettings, HttpClient, RemoteError, RemoteResponse, Request, Roots, SecretText, TlsOptions,
};
use reqwest::Url;

use crate::StoreError;
use crate::remote::{IntoStoreError as _, resolve_uncertain_create};

/// Error from opening a remote keystore. Names the setting to check.
#[derive(Debug, thiserror::Error)]
#[error("{section}.{setting}: {problem}")]
pub struct RestOpenError {
    section: &'static str,
    setting: String,
    problem: String,
    is_transient: bool,
}

impl RestOpenError {
    /// Creates an error for `setting`, whose path is relative to `section`.
    pub fn new(section: &'static str, setting: &str, problem: impl Into<String>) -> Self {
        Self {
            section,
            setting: setting.to_owned(),
            problem: problem.into(),
            is_transient: false,
        }
    }

    /// Sets whether a retry with the same settings may succeed.
    pub fn transient_if(self, is_transient: bool) -> Self {
        Self {
            is_transient,
            ..self
        }
    }

    /// Returns whether the service is unavailable, so that a retry with the same settings may
    /// succeed.
    pub fn is_transient(&self) -> bool {
        self.is_transient
    }

    /// Formats the error for a different config section. Used for services that are configured
    /// outside of `keystore`.
    pub fn message_for_section(&self, section: &str) -> String {
        format!("{section}.{}: {}", self.setting, self.problem)
    }

    /// Creates the error for a failed login. It points to the credentials setting if the login was
    /// rejected, and to `endpoint` otherwise.
    pub fn login_failed(section: &'static str, credentials: &str, error: &RemoteError) -> Self {
        let setting = if error.is_refusal() {
            credentials
        } else {
            "endpoint"
        };
        Self::new(section, setting, format!("failed to log in: {error}"))
            .transient_if(error.may_end_by_itself())
    }
}

/// Parses the `endpoint` setting of `section` as a server URL.
pub fn address(section: &'static str, endpoint: &str) -> Result<Url, RestOpenError> {
    if let Ok(url) = Url::parse(endpoint.trim())
        && matches!(url.scheme(), "http" | "https")
        && url.has_host()
        && url.query().is_none()
        && url.fragment().is_none()
        && url.username().is_empty()
        && url.password().is_none()
    {
        return Ok(url);
    }

    // Don't show an endpoint that may contain a password.
    let printable_endpoint = if endpoint.contains('@') {
        "<redacted>"
    } else {
        endpoint
    };
    let problem = format!("'{printable_endpoint}' is not a valid server URL");
    Err(RestOpenError::new(section, "endpoint", problem))
}

/// Checks that a service is reachable with an unauthenticated `GET /`, and returns the latency. Any
/// status counts as reachable, except for the proxy errors 502 to 504.
pub async fn check_reachable(
    store: &'static str,
    client: &HttpClient,
) -> Result<Duration, StoreError> {
    let began = Instant::now();
    let request = Request::new(Method::GET, "/");
    let response = client
        .probe_addresses(&request, |response| !is_proxy_error(response.status))
        .await
        .map_err(|error| error.into_store(store))?;

    if is_proxy_error(response.status) {
        let refused = response.refused("health check", |_| None);
        return Err(refused.into_store(store));
    }
    Ok(began.elapsed())
}

fn is_proxy_error(status: u16) -> bool {
    matches!(status, 502..=504)
}

/// Outcome of a create request at a service that refuses existing names.
///
/// The HTTP client may send a request several times. An attempt whose response was lost may have
/// created the entry, even if the last attempt reports a conflict or an error.
pub enum CreateOutcome {
    /// The entry was created.
    Created,
    /// The name already exists.
    Exists {
        /// Whether an earlier attempt of this request may have created the entry.
        may_be_ours: bool,
    },
    /// The request failed.
    Failed {
        /// Error of the last attempt.
        error: RemoteError,
        /// Whether an earlier attempt may have taken effect.
        may_have_been_done: bool,
    },
}

impl CreateOutcome {
    /// Classifies the response to a create. `success` is the status of a successful create,
    /// `is_conflict` recognizes an "already exists" response, and `explain` extracts the message of
    /// any other error.
    pub fn from_response(
        response: Result<RemoteResponse, RemoteError>,
        success: u16,
        is_conflict: impl FnOnce(&RemoteResponse) -> bool,
        explain: impl FnOnce(&RemoteResponse) -> Option<String>,
    ) -> Self {
        match response {
            Ok(response) if response.status == success => Self::Created,
            Ok(response) if is_conflict(&response) => Self::Exists {
                may_be_ours: response.may_have_been_done,
            },
            Ok(response) => Self::Failed {
                error: response.refused("create a key", explain),
                may_have_been_done: response.may_have_been_done,
            },
            // Without a response, the error itself records whether an attempt may have taken
            // effect. `into_final_result` checks that as well as this flag.
            Err(error) => Self::Failed {
                error,
                may_have_been_done: false,
            },
        }
    }

    /// Returns the final result of the create. If the outcome is uncertain, reads the key back
    /// through `read_back` and compares it with the written value.
    pub async fn into_final_result(
        self,
        store: &'static str,
        written: &[u8],
        read_back: impl Future<Output = Result<SecretBytes, StoreError>>,
    ) -> Result<(), StoreError> {
        let (error, is_uncertain) = match self {
            Self::Created => return Ok(()),
            Self::Exists { may_be_ours } => (StoreError::Exists, may_be_ours),
            Self::Failed {
                error,
                may_have_been_done,
            } => {
                let is_uncertain = may_have_been_done || error.may_have_been_done();
                (error.into_store(store), is_uncertain)
            }
        };

        if is_uncertain {
            resolve_uncertain_create(written, error, read_back).await
        } else {
            Err(error)
        }
    }
}

/// Creates the HTTP client for a service at `endpoint`. Errors point to the `endpoint` or `tls.ca`
/// setting in the given config section.
pub fn client(
    store: &'static str,
    section: &'static str,
    endpoint: &str,
    roots: Roots,
) -> Result<HttpClient, RestOpenError> {
    let address = address(section, endpoint)?;
    let settings = ClientSettings {
        tls: TlsOptions {
            roots,
            ..TlsOptions::default()
        },
        ..ClientSettings::new(store, vec![address])
    };

    HttpClient::new(settings)
        .map_err(|error| RestOpenError::new(section, "tls.ca", error.to_string()))
}

/// Decodes a value that the service stores in base64.
pub fn decode_base64_value(
    store: &'static str,
    text: &SecretText,
) -> Result<SecretBytes, StoreError> {
    base64::decode(text.0.expose().as_bytes())
        .map(SecretBytes::new)
        .map_err(|_| StoreError::Failed {
            store,
            source: "stored value is not a valid key".into(),
        })
}

/// Returns `value` as UTF-8, for services that can only store text. Encoded keys are always text.
pub fn text_of<'a>(store: &'static str, value: &'a SecretBytes) -> Result<&'a str, StoreError> {
    std::str::from_utf8(value.expose()).map_err(|_| StoreError::Failed {
        store,
        source: "value is not UTF-8 text; this keystore can store text only".into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_must_be_a_server_url() {
        for text in [
            "https://host",
            "https://host:8443/",
            "http://127.0.0.1:1",
            " https://h/base ",
        ] {
            assert!(address("s", text).is_ok(), "{text}");
        }
        for text in [
            "",
            "host",
            "host:443",
            "ftp://host",
            "https://",
            "https://h/?q",
        ] {
            let error = address("keystore.x", text).expect_err(text).to_string();
            assert!(error.starts_with("keystore.x.endpoint: "), "{error}");
        }
        let error = address("s", "https://user:geheim@host").expect_err("refused");
        assert!(!error.to_string().contains("geheim"), "{error}");
    }
}
