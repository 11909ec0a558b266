//! Sends requests to an issuer of JWTs, and remembers whether the issuer works.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use keswick_base::os::os_error;
use keswick_base::os::watched_files::Reloaded;
use keswick_base::secret::SecretString;
use keswick_base::text::decoding;
use keswick_http_client::{ClientSettings, HttpClient, Redirects, RemoteError, Request, Roots};
use reqwest::Url;
use reqwest::header::AUTHORIZATION;
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, SemaphorePermit};
use zeroize::Zeroizing;

use crate::error::LoginError;
use crate::settings::IssuerAccess;

/// Maximum number of concurrent requests to an issuer.
const REQUESTS_MAX: usize = 8;

/// Maximum number of logins that wait for an issuer.
const WAITING_LOGINS_MAX: usize = 512;

/// Timeout for a request, and for the wait until it can be sent.
const TIMEOUT: Duration = Duration::from_secs(5);

const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// Parses the URL of an issuer's server.
///
/// # Errors
///
/// A description of a valid URL, if `text` is malformed, has credentials, or names another machine
/// without HTTPS.
pub fn parse_url(text: &str) -> Result<Url, &'static str> {
    let is_loopback = |host: &str| {
        host == "localhost"
            || host
                .trim_matches(['[', ']'])
                .parse()
                .is_ok_and(|ip: IpAddr| ip.is_loopback())
    };
    let is_safe = |url: &Url| {
        let is_local = url.scheme() == "http" && url.host_str().is_some_and(is_loopback);
        (url.scheme() == "https" || is_local)
            && url.username().is_empty()
            && url.password().is_none()
    };

    Url::parse(text)
        .ok()
        .filter(is_safe)
        .ok_or("must be an https:// URL without user and password")
}

/// HTTP client for one issuer.
pub(crate) struct IssuerClient {
    http: HttpClient,
    token: Option<Reloaded<SecretString>>,
    has_own_ca: bool,
    waiting_logins: Semaphore,
    problem: ArcSwapOption<String>,
}

impl IssuerClient {
    /// Reads the files of `access`, without connecting to `address`.
    pub(crate) fn new(address: &Url, access: &IssuerAccess) -> Result<Self, String> {
        let mut settings = ClientSettings {
            requests_max: REQUESTS_MAX,
            redirects: Redirects::SameOrigin,
            attempt_timeout: TIMEOUT,
            request_timeout: TIMEOUT,
            ..ClientSettings::new("issuer", vec![address.clone()])
        };
        settings.tls.roots = access.ca.clone().map_or(Roots::System, Roots::Only);

        let token = access
            .token_file
            .clone()
            .map(|path| Reloaded::new(vec![path.clone()], move || read_token(&path)));

        Ok(Self {
            http: HttpClient::new(settings).map_err(|error| format!("ca: {error}"))?,
            token: token
                .transpose()
                .map_err(|error| format!("token_file: {error}"))?,
            has_own_ca: access.ca.is_some(),
            waiting_logins: Semaphore::new(WAITING_LOGINS_MAX),
            problem: ArcSwapOption::empty(),
        })
    }

    /// Returns the configured URL.
    pub(crate) fn address(&self) -> &Url {
        self.http.preferred_address()
    }

    /// Returns this server's bearer token, or `None` if it sends anonymous requests.
    pub(crate) fn own_token(&self) -> Option<SecretString> {
        self.token.as_ref().map(Reloaded::current)
    }

    /// Counts a login as waiting for the issuer until the permit is dropped. Fails if too many
    /// logins wait.
    pub(crate) fn begin_waiting(&self) -> Result<SemaphorePermit<'_>, LoginError> {
        self.waiting_logins.try_acquire().map_err(|_| {
            LoginError::Unavailable("too many logins are waiting for the issuer".to_owned())
        })
    }

    /// Sends `request` to `server` once, and parses a successful response. `denial_advice` is the
    /// error message for 401 and 403.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        server: &Url,
        request: Request,
        denial_advice: &str,
    ) -> Result<T, RemoteError> {
        let mut request = request.response_bytes_max(RESPONSE_BYTES_MAX);

        // The issuer's discovery document may name any public server, which must not get the token.
        let is_issuer = server.origin() == self.address().origin();
        // With a configured CA, only servers that this CA has certified pass the TLS handshake.
        let is_certified_by_own_ca = self.has_own_ca && server.scheme() == "https";
        let is_trusted = is_issuer || is_certified_by_own_ca;
        if let Some(token) = self.own_token()
            && is_trusted
        {
            let value = Zeroizing::new(["Bearer ", token.expose()].concat());
            request = request.secret_header(AUTHORIZATION, &value)?;
        }

        let response = self.http.send_once_to(&request, server).await?;
        // Don't quote the body of an error, because it may repeat a JWT.
        let advice = match response.status {
            200 | 201 => return response.json(),
            401 | 403 => denial_advice,
            300..=399 => "only one redirect is followed, and only to the same host and port",
            _ => "unexpected status",
        };
        let origin = server.origin().ascii_serialization();
        let operation = format!("{origin}: {}", response.request_line);
        Err(response.refused(&operation, |_| Some(advice.to_owned())))
    }

    /// Records `result` as the state of the issuer, and converts its error.
    pub(crate) fn record<T>(&self, result: Result<T, RemoteError>) -> Result<T, LoginError> {
        // A full queue on this server says nothing about the issuer.
        if let Err(error @ RemoteError::Overloaded) = &result {
            return Err(LoginError::Unavailable(error.to_string()));
        }

        let result = result.map_err(|error| format!("the issuer is unavailable: {error}"));
        self.problem
            .store(result.as_ref().err().cloned().map(Arc::new));
        result.map_err(LoginError::Unavailable)
    }

    /// Returns the last recorded error, or `None` if the issuer has worked since then.
    pub(crate) fn problem(&self) -> Option<String> {
        self.problem.load().as_deref().cloned()
    }
}

fn read_token(path: &Path) -> Result<SecretString, String> {
    let bytes = std::fs::read(path)
        .map(Zeroizing::new)
        .map_err(|error| os_error::describe("open", path, &error))?;
    match std::str::from_utf8(&decoding::utf8(&bytes)).map(str::trim) {
        Ok("") | Err(_) => Err(format!("{}: contains no token", path.display())),
        Ok(text) => Ok(SecretString::new(text.to_owned())),
    }
}
