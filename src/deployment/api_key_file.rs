//! Reads and encodes the files of an API key, such as `admin.apikey`.

use std::path::Path;
use std::time::Duration;

use keswick_base::os::files;
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_base::text::redaction::API_KEY_PREFIX;
use keswick_base::text::{decoding, user_input};
use keswick_crypto::api_key::{ApiKey, ApiKeyError};
use keswick_crypto::tls::certificate::{self, CertificateError, CertificateRequest};
use keswick_crypto::tls::pem;

use crate::DeploymentError;

/// Reads the API key in the file at `path`, or on standard input if `path` is `-`.
pub fn read_api_key(path: &Path) -> Result<ApiKey, DeploymentError> {
    parse_api_key_file(&files::read_input(path)?)?
        .ok_or_else(|| DeploymentError::NoApiKey(path.to_owned()))
}

/// Parses the contents of an API key file. Returns `None` if they don't start with the API key
/// prefix.
pub fn parse_api_key_file(content: &SecretBytes) -> Result<Option<ApiKey>, ApiKeyError> {
    let content = decoding::utf8(content.expose());
    let text = user_input::trim_input(std::str::from_utf8(&content).unwrap_or_default());
    if text.starts_with(API_KEY_PREFIX) {
        ApiKey::parse(text).map(Some)
    } else {
        Ok(None)
    }
}

/// Returns the content of an API key file.
pub fn api_key_line(key: &ApiKey) -> SecretString {
    SecretString::new([key.to_text().expose(), "\n"].concat())
}

/// Returns `key` as a private key and a client certificate, both as PEM.
pub fn client_key_pair(
    key: &ApiKey,
    lifetime: Duration,
) -> Result<(SecretString, String), CertificateError> {
    let request = CertificateRequest {
        common_name: None,
        dns: &[],
        ips: &[],
        not_after: lifetime,
        server_auth: false,
    };
    let certificate = certificate::self_signed(key, &request)?;
    Ok((
        pem::encode_private_key(key.to_pkcs8_der().expose()),
        pem::encode_certificate(&certificate),
    ))
}
