//! Workload identity federation: exchanges a third-party identity token for a Google access token.
//! The access token can optionally be used to impersonate a service account.

use std::path::PathBuf;
use std::time::Duration;

use http::Method;
use http::header::HeaderName;
use keswick_base::clock::Timestamp;
use keswick_base::os::os_error;
use keswick_base::secret::SecretString;
use keswick_http_client::{IssuedToken, RemoteError, SecretText};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use zeroize::Zeroizing;

use super::oauth::{Endpoint, TokenResponse};
use super::{CredentialsError, DEFAULT_SCOPE, unusable};
use crate::gcp::api::with_token;

/// Credentials from an identity provider other than Google.
pub(super) struct ExternalAccount {
    audience: String,
    token_type: String,
    source: SubjectSource,
    /// Name of the JSON field that holds the token. `None` if the source contains only the token.
    token_field: Option<String>,
    exchange: Endpoint,
    impersonation: Option<Endpoint>,
    scopes: Vec<String>,
}

/// Source of the external provider's token.
enum SubjectSource {
    /// A file. It is read at each login, because another process rotates it.
    File(PathBuf),
    /// A URL, with the headers to send to it.
    Url(Box<Endpoint>, Vec<(HeaderName, String)>),
}

/// Contents of a credentials file of type `external_account`.
#[derive(Deserialize)]
pub(super) struct ExternalAccountFile {
    audience: String,
    subject_token_type: String,
    token_url: String,
    service_account_impersonation_url: Option<String>,
    credential_source: RawCredentialSource,
}

#[derive(Deserialize)]
struct RawCredentialSource {
    file: Option<PathBuf>,
    url: Option<String>,
    #[serde(default)]
    headers: std::collections::BTreeMap<String, String>,
    format: Option<Format>,
    environment_id: Option<String>,
}

#[derive(Deserialize)]
struct Format {
    #[serde(rename = "type")]
    kind: String,
    subject_token_field_name: Option<String>,
}

#[derive(Serialize)]
struct ImpersonationRequest<'a> {
    scope: &'a [String],
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ImpersonationResponse {
    access_token: SecretText,
    expire_time: String,
}

impl ExternalAccount {
    pub(super) fn new(
        file: ExternalAccountFile,
        scopes: &[&str],
    ) -> Result<Self, CredentialsError> {
        let source = file.credential_source;
        let token_field = match source.format {
            Some(format) if format.kind == "json" => {
                let name = format.subject_token_field_name;
                Some(name.unwrap_or_else(|| "access_token".to_owned()))
            }
            _ => None,
        };

        // A source with an `environment_id`, such as AWS, needs a protocol of its own.
        let source = if let Some(path) = source.file {
            SubjectSource::File(path)
        } else if let Some(url) = source.url
            && source.environment_id.is_none()
        {
            let endpoint = Endpoint::without_proxy(&url)?;
            let headers = source
                .headers
                .iter()
                .map(|(name, value)| header(name, value))
                .collect::<Result<_, _>>()?;
            SubjectSource::Url(Box::new(endpoint), headers)
        } else {
            return Err(unusable(
                "external accounts support only the sources 'file' and 'url'",
            ));
        };

        let impersonation = file
            .service_account_impersonation_url
            .map(|url| Endpoint::new(&url));
        Ok(Self {
            audience: file.audience,
            token_type: file.subject_token_type,
            source,
            token_field,
            exchange: Endpoint::new(&file.token_url)?,
            impersonation: impersonation.transpose()?,
            scopes: scopes.iter().map(|scope| (*scope).to_owned()).collect(),
        })
    }

    pub(super) async fn issue(&self) -> Result<IssuedToken, RemoteError> {
        let subject = self.subject_token().await?;

        // Impersonation itself needs the default scope, regardless of the scopes requested for the
        // service account.
        let scope = match &self.impersonation {
            Some(_) => DEFAULT_SCOPE.to_owned(),
            None => self.scopes.join(" "),
        };
        let fields = [
            (
                "grant_type",
                "urn:ietf:params:oauth:grant-type:token-exchange",
            ),
            (
                "requested_token_type",
                "urn:ietf:params:oauth:token-type:access_token",
            ),
            ("audience", self.audience.as_str()),
            ("scope", scope.as_str()),
            ("subject_token_type", self.token_type.as_str()),
            ("subject_token", subject.expose()),
        ];

        let operation = "exchange the token of the external account";
        let response = self.exchange.post_form(operation, &fields).await?;
        let token: TokenResponse = response.json()?;

        match &self.impersonation {
            None => Ok(token.into_issued_token()),
            Some(endpoint) => {
                self.impersonate(endpoint, token.access_token.0.expose())
                    .await
            }
        }
    }

    async fn impersonate(
        &self,
        endpoint: &Endpoint,
        token: &str,
    ) -> Result<IssuedToken, RemoteError> {
        let request = endpoint.request(Method::POST).json(&ImpersonationRequest {
            scope: &self.scopes,
        })?;
        let request = with_token(request, token)?;

        let operation = "impersonate the service account";
        let response: ImpersonationResponse = endpoint.send(operation, &request).await?.json()?;

        let expiry = Timestamp::parse_rfc3339(&response.expire_time)
            .ok_or_else(|| RemoteError::Malformed(format!("{operation}: token has no expiry")))?;
        let seconds_left = expiry.seconds.saturating_sub(Timestamp::now().seconds);
        Ok(IssuedToken {
            secret: response.access_token.0,
            lifetime: Some(Duration::from_secs(
                u64::try_from(seconds_left).unwrap_or(0),
            )),
            renewable: false,
        })
    }

    /// Fetches the token of the external provider.
    async fn subject_token(&self) -> Result<SecretString, RemoteError> {
        let bytes = match &self.source {
            SubjectSource::File(path) => tokio::fs::read(path)
                .await
                .map(Zeroizing::new)
                .map_err(|error| RemoteError::Unusable(os_error::describe("open", path, &error)))?,
            SubjectSource::Url(endpoint, headers) => {
                let mut request = endpoint.request(Method::GET);
                for (name, value) in headers {
                    request = request.secret_header(name.clone(), value)?;
                }
                endpoint
                    .send("get the token of the external account", &request)
                    .await?
                    .body
            }
        };

        let bytes = keswick_base::text::decoding::utf8(&bytes);
        let text = match &self.token_field {
            Some(token_field) => json_string_field(&bytes, token_field),
            None => std::str::from_utf8(&bytes)
                .ok()
                .map(|text| text.trim().to_owned()),
        };

        text.filter(|text| !text.is_empty())
            .map(SecretString::new)
            .ok_or_else(|| {
                RemoteError::Unusable(
                    "the source of the external account contains no token".to_owned(),
                )
            })
    }
}

fn json_string_field(json: &[u8], token_field: &str) -> Option<String> {
    match serde_json::from_slice::<Value>(json)
        .ok()?
        .get_mut(token_field)?
        .take()
    {
        Value::String(text) => Some(text),
        _ => None,
    }
}

fn header(name: &str, value: &str) -> Result<(HeaderName, String), CredentialsError> {
    let name = HeaderName::from_bytes(name.as_bytes())
        .map_err(|_| unusable("the external account's source has an invalid header"))?;
    Ok((name, value.to_owned()))
}
