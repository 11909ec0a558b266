//! Client of the KES API, for the command line and the provider for Kubernetes.
//!
//! Requests, retries and server selection follow the official client, with two differences: a
//! request is never resent without its body, and a name can't change the route of a request.
//!
//! Start with [`Client`]. [`concurrent_reads`] sends a request for each of many names, and
//! [`rights`] finds out which requests the user may send.

mod limits;
mod survey;
#[cfg(any(test, feature = "test-util"))]
pub mod test_server;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use keswick_base::clock::{Clock, SystemClock};
use keswick_base::name::KeyName;
use keswick_base::text::redaction::{has_key_prefix, redact_name};
use keswick_http_client::tls::TlsConfigs;
use keswick_resolver::Resolver;
use keswick_wire::aws_secrets::{
    AwsSecretsRequest, AwsSecretsResponse, CLIENTS_KEY_QUERY, parse_aws_secrets,
};
use keswick_wire::go_json::to_go_json;
use keswick_wire::identity::{self, IdentityDescription, SelfDescription};
use keswick_wire::log::{AuditEvent, ErrorEvent};
use keswick_wire::log_level::{self, LogLevels, ModuleLevelOverride};
use keswick_wire::policy::{self, PolicyDescription, PolicyResponse};
use keswick_wire::routes::{self, IDENTITY_AWS_SECRETS};
use keswick_wire::status::{self, ApiRoute, StatusResponse, VersionResponse};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;
use tokio::sync::OnceCell;
use zeroize::Zeroizing;

use crate::transport::{CONNECT_TIMEOUT, FAILOVER_CONNECT_TIMEOUT};

mod backup;
mod balance;
mod cluster;
pub mod concurrent_reads;
mod dispatch;
mod endpoint;
mod error;
mod explain;
mod keys;
mod list;
mod policies;
mod progress;
mod restore;
mod retry;
pub mod rights;
mod secrets;
mod signing;
mod silence;
mod snapshot;
mod stream;
mod transport;
pub mod unchecked;
mod vault_keys;
pub mod wait;

pub use backup::BackupSource;
pub use endpoint::{server_url, without_scheme};
pub use error::ClientError;
pub use keswick_http_client::tls::{Credentials, TrustedServerCertificates};
pub use progress::{DisplayActivity, Progress};
pub use snapshot::SavedSnapshot;
pub use stream::LogStream;
pub use survey::survey_failure;

use balance::Balancer;
use endpoint::Endpoint;
use retry::RetrySleep;
use transport::{Call, ServerResponse, Transport};

/// Characters that are percent-encoded in a path segment. This includes `/`.
const PATH_SEGMENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// Default size limit of a response body, in bytes. It must fit the listings that have no pages,
/// and the largest policy of a configuration file.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// Size limit for the `/version` response body, in bytes.
const VERSION_BYTES_MAX: usize = 1 << 10;

/// Servers, credentials and trust settings of a client.
pub struct ClientConfig {
    /// Server addresses. Each entry may be a comma-separated list, and `https://` is optional.
    pub endpoints: Vec<String>,
    /// Credentials that the client presents to the servers.
    pub credentials: Credentials,
    /// Which servers are trusted.
    pub trust: TrustedServerCertificates,
}

/// Client of one server, or of several interchangeable servers. Must be used within a tokio
/// runtime.
///
/// Every call can be cancelled at any time, and can fail with any [`ClientError`] that is not a
/// configuration error. After a network failure, a 429 or a 503, a request is tried up to three
/// times on each server. A server that accepts no connection or responds with 503 is retried only
/// after the other servers have failed too. A silent server is not retried.
pub struct Client {
    endpoints: Vec<Endpoint>,
    endpoint_urls: Vec<String>,
    transport: Transport,
    /// Connections that time out sooner, so that the next server is tried.
    failover_transport: Transport,
    /// Whether to use `failover_transport`. False with a single server, or once no server has
    /// accepted a connection within its timeout.
    fails_over_quickly: AtomicBool,
    balancer: OnceCell<Balancer>,
    clock: Arc<dyn Clock>,
    pause: RetrySleep,
    slow_response_callback: Option<SlowResponseCallback>,
    progress: Progress,
    snapshot_bytes: AtomicU64,
    overload_responses: AtomicU64,
}

/// Callback that receives the address of a server that is slow to respond.
type SlowResponseCallback = Box<dyn Fn(&str) + Send + Sync>;

/// Kind of name in a request path. Selects the error message for an invalid name.
#[derive(Clone, Copy)]
enum NameKind {
    Key,
    Policy,
    Identity,
    Pattern,
    Member,
}

impl Client {
    /// Creates a client without connecting. Reads the system's root certificates from disk.
    ///
    /// # Errors
    ///
    /// [`ClientError`] if an address or the credentials are invalid.
    pub fn new(config: ClientConfig) -> Result<Self, ClientError> {
        Self::with_pause(config, retry::sleep())
    }

    fn with_pause(config: ClientConfig, pause: RetrySleep) -> Result<Self, ClientError> {
        let endpoints = Endpoint::parse_all(&config.endpoints)?;
        let tls = TlsConfigs::new(config.credentials, config.trust)?;

        Ok(Self {
            endpoint_urls: endpoints
                .iter()
                .map(|endpoint| endpoint.text.clone())
                .collect(),
            fails_over_quickly: AtomicBool::new(endpoints.len() > 1),
            endpoints,
            transport: Transport::new(&tls, CONNECT_TIMEOUT)?,
            failover_transport: Transport::new(&tls, FAILOVER_CONNECT_TIMEOUT)?,
            balancer: OnceCell::new(),
            clock: Arc::new(SystemClock::start()),
            pause,
            slow_response_callback: None,
            progress: Progress::default(),
            snapshot_bytes: AtomicU64::new(0),
            overload_responses: AtomicU64::new(0),
        })
    }

    /// Looks up the names of all servers, so that a slow name server doesn't count against the
    /// timeout of a request. Waits only for the first lookups of this process.
    pub async fn prefetch_addresses(&self) {
        let hosts = self
            .endpoints
            .iter()
            .map(|endpoint| &endpoint.dialed_host)
            .collect::<Vec<_>>();
        Resolver::system().prefetch(&hosts).await;
    }

    /// Describes each lookup of a server's name that has failed, or has never finished.
    pub fn lookup_errors(&self) -> Vec<String> {
        self.endpoints
            .iter()
            .map(|endpoint| &endpoint.dialed_host)
            .filter_map(|host| Resolver::system().error_of(host))
            .map(|error| error.to_string())
            .collect()
    }

    /// Returns one client per server, in the configured order.
    pub fn servers(&self) -> Vec<Self> {
        let servers = self.endpoints.iter().map(|endpoint| Self {
            endpoint_urls: vec![endpoint.text.clone()],
            endpoints: vec![endpoint.clone()],
            transport: self.transport.clone(),
            failover_transport: self.transport.clone(),
            fails_over_quickly: AtomicBool::new(false),
            balancer: OnceCell::new(),
            clock: Arc::clone(&self.clock),
            pause: Arc::clone(&self.pause),
            slow_response_callback: None,
            progress: self.progress,
            snapshot_bytes: AtomicU64::new(0),
            overload_responses: AtomicU64::new(0),
        });
        servers.collect()
    }

    /// Registers a callback for slow servers. It receives the address of any server that doesn't
    /// respond within [`SLOW_RESPONSE_NOTICE_DELAY`](crate::limits::SLOW_RESPONSE_NOTICE_DELAY).
    pub fn on_slow_response(mut self, callback: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.slow_response_callback = Some(Box::new(callback));
        self
    }

    /// Sets how callers display a long series of requests to this client.
    pub fn with_progress(self, progress: Progress) -> Self {
        Self { progress, ..self }
    }

    /// Returns the value of [`Self::with_progress`].
    pub fn progress(&self) -> Progress {
        self.progress
    }

    /// Returns the number of bytes of snapshot files that this client has sent or received.
    pub fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of responses with status 429 or 503 so far, including those that were
    /// followed by a successful retry.
    pub fn overload_responses(&self) -> u64 {
        self.overload_responses.load(Ordering::Relaxed)
    }

    fn count_snapshot_bytes(&self, bytes: u64) {
        self.snapshot_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the servers as `https://host:port`, in the configured order.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoint_urls
    }

    /// `GET /version`: returns the version of the server. Needs no permission.
    pub async fn version(&self) -> Result<VersionResponse, ClientError> {
        self.get(routes::VERSION, VERSION_BYTES_MAX, status::parse_version)
            .await
    }

    /// `GET /v1/live`: succeeds if the server's threads are responsive. Needs no permission.
    pub async fn live(&self) -> Result<(), ClientError> {
        self.send_expecting_success(Call::new(Method::GET, routes::LIVE))
            .await
    }

    /// `GET /v1/ready`: succeeds if the server and its keystore are ready to serve requests.
    pub async fn ready(&self) -> Result<(), ClientError> {
        self.send_expecting_success(Call::new(Method::GET, routes::READY))
            .await
    }

    /// `GET /v1/status`: returns the server's status, and the time from the request to the last
    /// byte of the response.
    pub async fn status(&self) -> Result<(StatusResponse, Duration), ClientError> {
        let start = Instant::now();
        let status = self
            .get(routes::STATUS, RESPONSE_BYTES_MAX, status::parse_status)
            .await?;
        Ok((status, start.elapsed()))
    }

    /// Sends `GET /v1/status` to all servers concurrently, without retries and with the timeout
    /// `limit`.
    ///
    /// Returns one result per server, in the configured order.
    pub async fn status_of_all(
        &self,
        limit: Duration,
    ) -> Vec<Result<(StatusResponse, Duration), ClientError>> {
        let call = Call::new(Method::GET, routes::STATUS).with_timeout(limit);
        self.send_to_all(&call, status::parse_status).await
    }

    /// `GET /v1/api`: returns the routes of the server, in no particular order.
    pub async fn apis(&self) -> Result<Vec<ApiRoute>, ClientError> {
        self.get(routes::API, RESPONSE_BYTES_MAX, status::parse_api_routes)
            .await
    }

    /// `GET /v1/metrics`: returns the metrics in the Prometheus text format.
    pub async fn metrics(&self) -> Result<String, ClientError> {
        self.get(routes::METRICS, RESPONSE_BYTES_MAX, |body| {
            Ok(String::from_utf8_lossy(body).into_owned())
        })
        .await
    }

    /// Returns the metadata of a policy, without its rules.
    pub async fn describe_policy(&self, name: &str) -> Result<PolicyDescription, ClientError> {
        let path = path(routes::POLICY_DESCRIBE, NameKind::Policy, name)?;
        self.get(&path, RESPONSE_BYTES_MAX, policy::parse_policy_description)
            .await
    }

    /// Returns a policy with its rules.
    pub async fn get_policy(&self, name: &str) -> Result<PolicyResponse, ClientError> {
        let path = path(routes::POLICY_READ, NameKind::Policy, name)?;
        self.get(&path, RESPONSE_BYTES_MAX, policy::parse_policy)
            .await
    }

    /// Returns the metadata of an identity.
    pub async fn describe_identity(&self, id: &str) -> Result<IdentityDescription, ClientError> {
        let path = path(routes::IDENTITY_DESCRIBE, NameKind::Identity, id)?;
        self.get(
            &path,
            RESPONSE_BYTES_MAX,
            identity::parse_identity_description,
        )
        .await
    }

    /// Returns the metadata of this client's own identity. Needs no permission.
    pub async fn describe_self(&self) -> Result<SelfDescription, ClientError> {
        let path = routes::IDENTITY_SELF_DESCRIBE;
        self.get(path, RESPONSE_BYTES_MAX, identity::parse_self_description)
            .await
    }

    /// Subscribes to new audit events. Waits for the response headers, which MinIO KES only sends
    /// with the first event.
    pub async fn audit_log(&self) -> Result<LogStream<AuditEvent>, ClientError> {
        self.stream(routes::LOG_AUDIT).await.map(LogStream::new)
    }

    /// Subscribes to new error log events. Waits for the response headers, which MinIO KES only
    /// sends with the first event.
    pub async fn error_log(&self) -> Result<LogStream<ErrorEvent>, ClientError> {
        self.stream(routes::LOG_ERROR).await.map(LogStream::new)
    }

    /// `POST /v1/identity/aws-secrets`: replaces the secrets of all AWS KMS clients, or changes
    /// when the old ones expire.
    pub async fn change_aws_secrets(
        &self,
        change: &AwsSecretsRequest,
        clients_key: Option<KeyName<'_>>,
    ) -> Result<AwsSecretsResponse, ClientError> {
        let query =
            clients_key.map_or_else(String::new, |name| format!("?{CLIENTS_KEY_QUERY}{name}"));
        let call = Call::new(Method::POST, format!("{IDENTITY_AWS_SECRETS}{query}"))
            .with_body(to_go_json(change))
            .with_timeout(Duration::from_secs(60));

        self.send_once(
            &call,
            parse_aws_secrets,
            "the secrets may have been changed",
        )
        .await
    }

    /// `PUT /v1/log/level`: changes the error log levels and returns the resulting levels. An empty
    /// `change` only reads them.
    pub async fn log_level(&self, change: &ModuleLevelOverride) -> Result<LogLevels, ClientError> {
        let call =
            Call::new(Method::PUT, routes::LOG_LEVEL).with_body(log_level::encode_change(change));
        self.send_and_parse(&call, RESPONSE_BYTES_MAX, log_level::parse_log_levels)
            .await
    }

    async fn stream(&self, path: &str) -> Result<ServerResponse, ClientError> {
        let mut call = Call::new(Method::GET, path);
        call.timeout = None;
        self.send(&call).await?.into_success().await
    }

    async fn send_expecting_success(&self, call: Call) -> Result<(), ClientError> {
        self.send(&call).await?.into_success().await.map(drop)
    }

    async fn get<T>(
        &self,
        path: &str,
        limit: usize,
        parse: impl Fn(&[u8]) -> Result<T, serde_json::Error>,
    ) -> Result<T, ClientError> {
        self.send_and_parse(&Call::new(Method::GET, path), limit, parse)
            .await
    }

    async fn send_and_parse<T>(
        &self,
        call: &Call,
        limit: usize,
        parse: impl Fn(&[u8]) -> Result<T, serde_json::Error>,
    ) -> Result<T, ClientError> {
        read(self.send(call).await?, limit, parse).await
    }
}

/// Reads and parses the body of a successful response. Any other status becomes an error.
async fn read<T>(
    response: ServerResponse,
    limit: usize,
    parse: impl Fn(&[u8]) -> Result<T, serde_json::Error>,
) -> Result<T, ClientError> {
    let mut response = response.into_success().await?;
    let body: Zeroizing<Vec<u8>> = response.read(limit).await?;
    parse(&body).map_err(|error| ClientError::from_json(&error, &body))
}

/// Builds a `POST` request with a JSON body for the key `name`.
fn post(route: &str, name: &str, body: Vec<u8>) -> Result<Call, ClientError> {
    let mut call = Call::new(Method::POST, path(route, NameKind::Key, name)?).with_body(body);
    call.has_json_content_type = true;
    Ok(call)
}

/// Appends `name` to `route` as one percent-encoded segment. Validating the name is left to the
/// server.
///
/// `.` and `..` are rejected here, with the server's error message, because URL libraries resolve
/// them even if they are percent-encoded.
fn path(route: &str, kind: NameKind, name: &str) -> Result<String, ClientError> {
    reject_secret_as_name(name)?;
    if name != "." && name != ".." {
        return Ok(format!(
            "{route}{}",
            utf8_percent_encode(name, PATH_SEGMENT)
        ));
    }

    let message = match kind {
        NameKind::Key => {
            format!("key name '{name}' is empty, too long or contains invalid characters")
        }
        NameKind::Policy => {
            format!("policy name '{name}' is empty, too long or contains invalid characters")
        }
        NameKind::Identity => {
            format!("identity '{name}' is empty, too long or contains invalid characters")
        }
        NameKind::Member => {
            format!("member name '{name}' is empty, too long or contains invalid characters")
        }
        NameKind::Pattern => format!("listing pattern '{name}' is empty, too long or is invalid"),
    };
    Err(ClientError::api(400, message))
}

/// Rejects a secret key that was passed as a name, so that the key is never sent.
fn reject_secret_as_name(name: &str) -> Result<(), ClientError> {
    let message = if has_key_prefix(name) {
        "expected a name, got a secret key; 'kes identity of' prints the identity of an API key"
    } else if redact_name(name) != name {
        "expected a name, got a secret key; to store a key, use 'kes key import NAME KEY'"
    } else {
        return Ok(());
    };

    Err(ClientError::api(400, message.to_owned()))
}

#[cfg(test)]
mod tests;
