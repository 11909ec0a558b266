//! Sends one request to one server, follows redirects, and reads the response with a size limit.

use std::time::Duration;

use bytes::Bytes;
use keswick_base::clock::Timestamp;
use keswick_base::secret;
use keswick_http_client::tls::TlsConfigs;
use keswick_http_client::{http_proxy, is_connection_expiry};
use keswick_resolver::HttpResolver;
use keswick_wire::cluster::is_cluster_only_path;
use keswick_wire::error::{
    NO_EFFECT_HEADER, NOT_ALLOWED, NOT_ALLOWED_TO_CREATE, ROUTE_NOT_FOUND, error_message,
};
use keswick_wire::key::DOTTED_NAMES_HEADER;
use keswick_wire::routes;
use reqwest::header::{CONTENT_TYPE, LAST_MODIFIED, LOCATION};
use reqwest::redirect::Policy;
use reqwest::{Method, Response, StatusCode, Url};
use zeroize::Zeroizing;

use crate::endpoint::Endpoint;
use crate::error::ClientError;
use crate::explain::{go_method, to_client_error};

/// Timeout for establishing a connection, including the TLS handshake. It is below
/// [`ATTEMPT_TIMEOUT`], so that the error shows that nothing was sent.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(29);

/// Timeout for establishing a connection while there are other servers to try.
pub(crate) const FAILOVER_CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);
/// Default timeout for one attempt of a request.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
/// Idle time before TCP keep-alive probes are sent.
const TCP_KEEP_ALIVE: Duration = Duration::from_secs(30);
/// How long an idle connection is kept.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum number of redirects and expired connections per request.
const REDIRECTS_MAX: usize = 10;
/// Maximum number of bytes read from an error response.
const ERROR_BYTES_MAX: usize = 1 << 20;

/// Operations below `/v1/key/` that MinIO KES doesn't have.
const NEWER_KEY_OPERATIONS: [&str; 12] = [
    routes::KEY_REWRAP,
    routes::KEY_ROTATE,
    routes::KEY_SCHEDULE,
    routes::KEY_DISABLE,
    routes::KEY_ENABLE,
    routes::KEY_REMOVE,
    routes::KEY_RESTORE,
    routes::KEY_PURGE,
    routes::KEY_DELETED,
    routes::KEY_CREATE_SIGNING,
    routes::KEY_SIGN,
    routes::KEY_VERIFY,
];

/// Operations below `/v1/key/` that have a body, but change nothing.
const KEY_USES: [&str; 7] = [
    routes::KEY_GENERATE,
    routes::KEY_ENCRYPT,
    routes::KEY_DECRYPT,
    routes::KEY_REWRAP,
    routes::KEY_HMAC,
    routes::KEY_SIGN,
    routes::KEY_VERIFY,
];

/// A request that is not yet bound to a server.
pub(crate) struct Call {
    pub(crate) method: Method,
    /// Percent-encoded path.
    pub(crate) path: String,
    /// Request body, which is sent in full with every attempt. Zeroized when the last clone is
    /// dropped.
    pub(crate) body: Option<Bytes>,
    /// Whether to send `Content-Type: application/json`.
    pub(crate) has_json_content_type: bool,
    /// Whether the server may accept a new key name with dots.
    pub(crate) allows_dotted_name: bool,
    /// Timeout for one attempt, from connecting to the last byte of the response. `None` disables
    /// it.
    pub(crate) timeout: Option<Duration>,
}

impl Call {
    /// Creates a request without a body.
    pub(crate) fn new(method: Method, path: impl Into<String>) -> Self {
        Self {
            method,
            path: path.into(),
            body: None,
            has_json_content_type: false,
            allows_dotted_name: false,
            timeout: Some(ATTEMPT_TIMEOUT),
        }
    }

    /// Returns whether the request may change the state of a server.
    pub(crate) fn is_change(&self) -> bool {
        let is_use = KEY_USES.iter().any(|route| self.path.starts_with(route));
        self.method != Method::GET && !is_use
    }

    /// Sets the request body.
    pub(crate) fn with_body(self, body: Vec<u8>) -> Self {
        Self {
            body: Some(Bytes::from_owner(Zeroizing::new(body))),
            ..self
        }
    }

    /// Sets the timeout for one attempt.
    pub(crate) fn with_timeout(self, timeout: Duration) -> Self {
        Self {
            timeout: Some(timeout),
            ..self
        }
    }
}

/// A response, with the request details that error messages need.
pub(crate) struct ServerResponse {
    pub(crate) response: Response,
    method: Method,
    /// Server that responded.
    pub(crate) endpoint: Endpoint,
    /// Whether the server was chosen from several. A denial then names the server, whose
    /// configuration may differ.
    pub(crate) is_one_of_several: bool,
    path: String,
}

/// Connection pools, which all clones share.
#[derive(Clone)]
pub(crate) struct Transport {
    loopback: reqwest::Client,
    remote: reqwest::Client,
}

impl Transport {
    /// Creates the connection pools. Proxies from the environment apply to all servers except those
    /// at a loopback address.
    pub(crate) fn new(tls: &TlsConfigs, connect_timeout: Duration) -> Result<Self, ClientError> {
        let build = |tls: rustls::ClientConfig, may_use_proxy: bool| {
            let builder = reqwest::Client::builder()
                .tls_backend_preconfigured(tls)
                .dns_resolver(HttpResolver(http_proxy::security_of))
                .https_only(true)
                .redirect(Policy::none())
                .connect_timeout(connect_timeout)
                .tcp_keepalive(TCP_KEEP_ALIVE)
                .pool_idle_timeout(IDLE_TIMEOUT)
                .user_agent(concat!("keswick/", env!("CARGO_PKG_VERSION")));
            let builder = if may_use_proxy {
                builder.proxy(http_proxy::from_environment())
            } else {
                builder.no_proxy()
            };
            builder
                .build()
                .map_err(|error| ClientError::Setup(error.to_string()))
        };

        Ok(Self {
            loopback: build(tls.loopback.clone(), false)?,
            remote: build(tls.remote.clone(), true)?,
        })
    }

    /// Sends `call` to `endpoint`, and waits for the response headers. Repeats only a request that
    /// was redirected, or whose connection had expired.
    pub(crate) async fn send(
        &self,
        endpoint: &Endpoint,
        call: &Call,
    ) -> Result<ServerResponse, ClientError> {
        let mut url = Url::parse(&format!("{}{}", endpoint.text, call.path))
            .map_err(|error| ClientError::Setup(error.to_string()))?;

        for attempt in 0..=REDIRECTS_MAX {
            let response = self.send_to(url.clone(), endpoint, call).await?;
            // A server closes an idle connection with a 408 response. If that was sent before the
            // request arrived, the request had no effect, and can be repeated.
            if is_connection_expiry(&response) && attempt < REDIRECTS_MAX {
                continue;
            }

            match redirect_target(&response, &url, call, endpoint)? {
                Some(next) => url = next,
                None => {
                    return Ok(ServerResponse {
                        response,
                        method: call.method.clone(),
                        endpoint: endpoint.clone(),
                        is_one_of_several: false,
                        path: call.path.clone(),
                    });
                }
            }
        }

        Err(refused_redirect(call, endpoint, url.as_str()))
    }

    async fn send_to(
        &self,
        url: Url,
        endpoint: &Endpoint,
        call: &Call,
    ) -> Result<Response, ClientError> {
        let client = if endpoint.is_loopback {
            &self.loopback
        } else {
            &self.remote
        };

        let mut request = client.request(call.method.clone(), url);
        if let Some(body) = &call.body {
            request = request.body(body.clone());
        }
        if call.has_json_content_type {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        if call.allows_dotted_name {
            request = request.header(DOTTED_NAMES_HEADER, "true");
        }
        if let Some(timeout) = call.timeout {
            request = request.timeout(timeout);
        }

        match request.send().await {
            Ok(response) => Ok(response),
            Err(error) => {
                Err(Box::pin(to_client_error(&call.method, endpoint, &call.path, &error)).await)
            }
        }
    }
}

/// Returns the redirect target, or `None` if there is no redirect to follow.
///
/// A cross-origin redirect is an error, because following it would present the client certificate
/// to an arbitrary server. Non-GET requests follow only 307 and 308. These statuses preserve the
/// method, and mean that the request was not executed.
fn redirect_target(
    response: &Response,
    from: &Url,
    call: &Call,
    endpoint: &Endpoint,
) -> Result<Option<Url>, ClientError> {
    let follows = match response.status() {
        StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT => true,
        StatusCode::MOVED_PERMANENTLY | StatusCode::FOUND | StatusCode::SEE_OTHER => {
            call.method == Method::GET
        }
        _ => false,
    };
    if !follows {
        return Ok(None);
    }

    let location = response
        .headers()
        .get(LOCATION)
        .and_then(|location| location.to_str().ok());
    let Some(location) = location else {
        return Ok(None);
    };

    let target = from.join(location).ok();
    match target.filter(|target| target.origin() == from.origin()) {
        Some(target) => Ok(Some(target)),
        None => Err(refused_redirect(call, endpoint, location)),
    }
}

fn is_newer_key_path(path: &str) -> bool {
    NEWER_KEY_OPERATIONS
        .iter()
        .any(|route| path.starts_with(route))
}

fn refused_redirect(call: &Call, endpoint: &Endpoint, location: &str) -> ClientError {
    ClientError::Redirect {
        method: go_method(&call.method),
        url: format!("{}{}", endpoint.text, call.path),
        location: location.to_owned(),
    }
}

impl ServerResponse {
    pub(crate) fn status(&self) -> u16 {
        self.response.status().as_u16()
    }

    /// Returns whether the server has failed, and states that the request has changed nothing.
    pub(crate) fn has_no_effect(&self) -> bool {
        self.response.headers().contains_key(NO_EFFECT_HEADER)
    }

    /// Returns whether the server has failed, and may have made a change before that. With 501 and
    /// 507, it refuses a change before it begins.
    pub(crate) fn may_have_failed_midway(&self) -> bool {
        matches!(self.status(), 500 | 502..=506 | 508..) && !self.has_no_effect()
    }

    pub(crate) fn content_type(&self) -> &str {
        let value = self.response.headers().get(CONTENT_TYPE);
        value
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    }

    /// Returns the time in the `Last-Modified` header, if present.
    pub(crate) fn last_modified(&self) -> Option<Timestamp> {
        let value = self.response.headers().get(LAST_MODIFIED)?;
        Timestamp::parse_http_date(value.to_str().ok()?)
    }

    /// Returns the response if its status is 200, and otherwise converts it to an error.
    pub(crate) async fn into_success(mut self) -> Result<Self, ClientError> {
        let status = self.status();
        if status == 200 {
            return Ok(self);
        }

        let (body, _) = self.read_up_to(ERROR_BYTES_MAX).await?;
        let message = match error_message(status, self.content_type(), &body) {
            // The server has a special text for a denied key creation, because the object store
            // MinIO ignores the standard denial. Map it back, because scripts may match the
            // standard text.
            message if message == NOT_ALLOWED_TO_CREATE => NOT_ALLOWED.to_owned(),
            message => message,
        };
        if status == 404 && message == ROUTE_NOT_FOUND && is_cluster_only_path(&self.path) {
            return Err(ClientError::NotClustered);
        }

        if status == 404 && message == ROUTE_NOT_FOUND && is_newer_key_path(&self.path) {
            let message = message.trim_end();
            let server = &self.endpoint.text;
            let message =
                format!("{message}: {server} runs an older release without this operation");
            return Err(ClientError::api(status, message));
        }

        if self.is_one_of_several && message == NOT_ALLOWED {
            return Err(ClientError::Api {
                status,
                message: format!("{message} (at {})", self.endpoint.text),
                reason: message,
                is_result_unknown: false,
            });
        }

        Err(ClientError::api(status, message))
    }

    /// Reads the body. Fails if it exceeds `limit` bytes.
    pub(crate) async fn read(&mut self, limit: usize) -> Result<Zeroizing<Vec<u8>>, ClientError> {
        let (body, is_complete) = self.read_up_to(limit).await?;
        if !is_complete {
            return Err(ClientError::ResponseTooLarge { limit });
        }
        Ok(body)
    }

    /// Returns the next chunk of the body, or `None` at its end.
    pub(crate) async fn chunk(&mut self) -> Result<Option<Bytes>, ClientError> {
        match self.response.chunk().await {
            Ok(chunk) => Ok(chunk),
            Err(error) => Err(Box::pin(to_client_error(
                &self.method,
                &self.endpoint,
                &self.path,
                &error,
            ))
            .await),
        }
    }

    /// Returns the next chunk of the body like [`Self::chunk`], but times out after `limit`.
    pub(crate) async fn chunk_with_timeout(
        &mut self,
        limit: Duration,
    ) -> Result<Option<Bytes>, ClientError> {
        match tokio::time::timeout(limit, self.chunk()).await {
            Ok(chunk) => chunk,
            Err(_) => Err(ClientError::timeout(
                go_method(&self.method),
                format!("{}{}", self.endpoint.text, self.path),
                format!("no data for {} seconds", limit.as_secs()),
            )),
        }
    }

    /// Reads up to `limit` bytes of the body. Also returns whether the whole body was read.
    async fn read_up_to(
        &mut self,
        limit: usize,
    ) -> Result<(Zeroizing<Vec<u8>>, bool), ClientError> {
        let expected_bytes = self.response.content_length().unwrap_or(4096);
        let capacity = usize::try_from(expected_bytes).unwrap_or(limit).min(limit);
        let mut body = Zeroizing::new(Vec::with_capacity(capacity));

        while let Some(chunk) = self.chunk().await? {
            let taken = chunk.len().min(limit - body.len());
            secret::append(&mut body, &chunk[..taken]);
            if taken < chunk.len() {
                return Ok((body, false));
            }
        }

        Ok((body, true))
    }
}
