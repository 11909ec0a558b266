//! Loads the system's trusted CA certificates. `SSL_CERT_FILE` and `SSL_CERT_DIR` override their
//! location.

use std::path::{Path, PathBuf};

use keswick_base::os::os_error;
use keswick_base::text::user_input;
use rustls_pki_types::CertificateDer;
use zeroize::Zeroizing;

use crate::tls::pem;

const FILE: &str = "SSL_CERT_FILE";

/// Files with all root certificates of the system, on Debian and on Red Hat.
const BUNDLES: [&str; 2] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
];

/// Returns the system's trusted root certificates. As in Go, unreadable certificates are skipped
/// without an error.
pub fn system_roots() -> Vec<CertificateDer<'static>> {
    let mut roots = rustls_native_certs::load_native_certs().certs;

    // Read `SSL_CERT_FILE` again, because `rustls_native_certs` takes the variable literally and
    // doesn't handle byte-order marks.
    if let Some(Ok(certificates)) = load_ssl_cert_file() {
        roots.extend(certificates);
        roots.sort_unstable_by(|one, other| one[..].cmp(&other[..]));
        roots.dedup();
    }

    roots
}

/// Returns the files and directories that change when the system's root certificates do.
pub fn system_root_paths() -> Vec<PathBuf> {
    [FILE, "SSL_CERT_DIR"]
        .into_iter()
        .filter_map(|name| std::env::var(name).ok())
        .flat_map(|paths| std::env::split_paths(user_input::trim_input(&paths)).collect::<Vec<_>>())
        .chain(BUNDLES.map(PathBuf::from))
        .collect()
}

/// Returns an error message if `SSL_CERT_FILE` is set but no certificates can be read from that
/// file.
pub fn file_error() -> Option<String> {
    let error = load_ssl_cert_file()?.err()?;
    Some(format!("failed to read {FILE}: {error}"))
}

fn load_ssl_cert_file() -> Option<Result<Vec<CertificateDer<'static>>, String>> {
    let path = std::env::var(FILE).ok()?;
    Some(certificates_in(Path::new(user_input::trim_input(&path))))
}

fn certificates_in(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let content = std::fs::read(file)
        .map(Zeroizing::new)
        .map_err(|error| os_error::describe("open", file, &error))?;
    pem::certificates(&content).map_err(|error| format!("'{}': {error}", file.display()))
}
