//! Builds the headers, TLS configuration and HTTP client for connections to an OTLP receiver.

use http::{HeaderMap, HeaderName, HeaderValue};
use opentelemetry_otlp::tonic_types::transport::{Certificate, ClientTlsConfig};

use super::ExportSettings;

/// Returns the headers to send with each request.
pub(in crate::telemetry) fn headers(settings: &ExportSettings) -> Result<HeaderMap, String> {
    let headers = settings.headers.iter().map(|(name, value)| {
        let invalid = || format!("the header '{name}' is invalid");
        let mut value = HeaderValue::from_str(value.expose()).map_err(|_| invalid())?;
        value.set_sensitive(true);
        let parsed = HeaderName::try_from(name).map_err(|_| invalid())?;
        Ok((parsed, value))
    });
    headers.collect()
}

/// Returns the TLS configuration for gRPC, or `None` if the endpoint is not `https`.
pub(in crate::telemetry) fn tls(settings: &ExportSettings) -> Option<ClientTlsConfig> {
    let tls = ClientTlsConfig::new();
    settings
        .endpoint
        .starts_with("https:")
        .then(|| match &settings.ca {
            Some(ca) => tls.ca_certificate(Certificate::from_pem(ca)),
            None => tls.with_native_roots(),
        })
}

/// Builds an HTTP client that follows no redirects and uses no proxy.
pub(in crate::telemetry) fn http_client(
    settings: &ExportSettings,
) -> Result<reqwest::Client, String> {
    let mut client = reqwest::Client::builder()
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy();
    if let Some(ca) = &settings.ca {
        let certificates = reqwest::Certificate::from_pem_bundle(ca);
        client = client.tls_certs_only(certificates.map_err(|error| error.to_string())?);
    }
    client.build().map_err(|error| error.to_string())
}
