//! Loads the system's trusted CA certificates. `SSL_CERT_FILE` and `SSL_CERT_DIR` override their location.

use std::path::Path;

use rustls_pki_types::CertificateDer;
use zeroize::Zeroizing;

use super::pem;
use crate::base::{os_error, user_input};

const FILE: &str = "SSL_CERT_FILE";

/// Returns the system's trusted root certificates. As in Go, unreadable certificates are skipped without an error.
pub fn system_roots() -> Vec<CertificateDer<'static>> {
    let mut roots = rustls_native_certs::load_native_certs().certs;
    // Read `SSL_CERT_FILE` again, because `rustls_native_certs` takes the variable literally and doesn't handle
    // byte-order marks.
    if let Some(Ok(certificates)) = load_ssl_cert_file() {
        roots.extend(certificates);
        roots.sort_unstable_by(|one, other| one[..].cmp(&other[..]));
        roots.dedup();
    }
    roots
}

/// Returns an error message if `SSL_CERT_FILE` is set but no certificates can be read from that file.
pub fn file_error() -> Option<String> {
    let error = load_ssl_cert_file()?.err()?;
    Some(format!("failed to read {FILE}: {error}"))
}

fn load_ssl_cert_file() -> Option<Result<Vec<CertificateDer<'static>>, String>> {
    let path = std::env::var(FILE).ok()?;
    Some(certificates_in(Path::new(user_input::trim_input(&path))))
}

fn certificates_in(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let content = std::fs::read(file).map(Zeroizing::new);
    let content = content.map_err(|error| os_error::describe("open", file, &error))?;
    pem::certificates(&content).map_err(|error| format!("'{}': {error}", file.display()))
}
