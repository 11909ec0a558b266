//! Builds the headers, gRPC channel and HTTP client for connections to an OTLP receiver.

use std::io;

use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use hyper_util::rt::TokioIo;
use keswick_base::os::os_error;
use keswick_base::os::watched_files::Reloaded;
use keswick_base::text::decoding;
use keswick_resolver::{HttpResolver, Resolver, Security};
use tokio::net::TcpStream;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};

use super::{ExportSettings, ExportSettingsError};

/// Returns the headers to send with each request.
pub(super) fn headers(settings: &ExportSettings) -> Result<HeaderMap, String> {
    settings
        .headers
        .iter()
        .map(|(name, value)| {
            let invalid = || format!("the header '{name}' is invalid");
            let mut value = HeaderValue::from_str(value.expose()).map_err(|_| invalid())?;
            value.set_sensitive(true);
            let parsed = HeaderName::try_from(name).map_err(|_| invalid())?;
            Ok((parsed, value))
        })
        .collect()
}

/// Builds a client with `build`, and builds it again when the file with the trusted CA certificates
/// has changed.
pub(super) fn renewing_client<T: Clone + 'static>(
    settings: &ExportSettings,
    build: fn(&ExportSettings) -> Result<T, String>,
) -> Result<Reloaded<T>, ExportSettingsError> {
    let owned_settings = settings.clone();
    let watched_files: Vec<_> = settings.ca.iter().cloned().collect();
    Reloaded::new(watched_files, move || build(&owned_settings))
        .map_err(|reason| ExportSettingsError::new(settings, reason))
}

/// Reads the configured CA certificates. Returns `None` if the system's are trusted.
fn ca_certificates(settings: &ExportSettings) -> Result<Option<Vec<u8>>, String> {
    let Some(path) = &settings.ca else {
        return Ok(None);
    };
    let pem = std::fs::read(path).map_err(|error| os_error::describe("open", path, &error))?;
    Ok(Some(decoding::utf8(&pem).to_vec()))
}

/// Returns the TLS configuration for gRPC, or `None` if the endpoint is not `https`.
fn tls_config(settings: &ExportSettings) -> Result<Option<ClientTlsConfig>, String> {
    if !settings.endpoint.starts_with("https:") {
        return Ok(None);
    }

    Ok(Some(match ca_certificates(settings)? {
        Some(ca) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca)),
        None => ClientTlsConfig::new().with_native_roots(),
    }))
}

/// Builds a gRPC channel that connects when it is first used.
pub(super) fn grpc_channel(settings: &ExportSettings) -> Result<Channel, String> {
    let mut endpoint = Endpoint::from_shared(settings.endpoint.clone())
        .map_err(|error| error.to_string())?
        .connect_timeout(settings.timeout)
        .timeout(settings.timeout);
    if let Some(tls) = tls_config(settings)? {
        endpoint = endpoint
            .tls_config(tls)
            .map_err(|error| error.to_string())?;
    }

    let security = Security::of_url(&settings.endpoint);
    let connector = tower::service_fn(move |uri| connect(uri, security));
    Ok(endpoint.connect_with_connector_lazy(connector))
}

async fn connect(uri: Uri, security: Security) -> io::Result<TokioIo<TcpStream>> {
    let host = uri.host().unwrap_or_default();
    let port = uri.port_u16().unwrap_or(match uri.scheme_str() {
        Some("https") => 443,
        _ => 80,
    });
    Resolver::system()
        .connect(host, port, security)
        .await
        .map(TokioIo::new)
}

/// Builds an HTTP client that follows no redirects and uses no proxy.
pub(super) fn http_client(settings: &ExportSettings) -> Result<reqwest::Client, String> {
    let security = Security::of_url(&settings.endpoint);
    let mut client = reqwest::Client::builder()
        .redirect(reqwest::redirect::Policy::none())
        .dns_resolver(HttpResolver(move |_: &str| security))
        .no_proxy();
    if let Some(ca) = ca_certificates(settings)? {
        let certificates =
            reqwest::Certificate::from_pem_bundle(&ca).map_err(|error| error.to_string())?;
        client = client.tls_certs_only(certificates);
    }
    client.build().map_err(|error| error.to_string())
}
