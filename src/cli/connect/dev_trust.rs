//! Lets commands such as `kes key create my-key` trust the same user's development server without
//! `-k`.
//!
//! A development server generates a new certificate at each start and stores it in a directory that
//! only its user can write. The client trusts exactly that certificate, and only for a loopback
//! endpoint with the server's port. An attacker who can write to this directory could also replace
//! the client.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use keswick_base::os::{files, system};
use keswick_base::secret::SecretBytes;
use keswick_crypto::api_key::ApiKey;
use keswick_crypto::tls::pem;
use rustls_pki_types::CertificateDer;

/// Stores the certificate of the development server on `port` and returns the path of the file.
///
/// # Errors
///
/// Fails if the directory is not private to this user, or if the file cannot be written.
pub(crate) fn store(port: u16, certificate: &CertificateDer<'_>) -> io::Result<PathBuf> {
    let directory = directory();
    system::create_private_directories(&directory)?;
    store_in(&directory, port, certificate)
}

/// Removes the stored certificate of the development server on `port`.
pub(crate) fn remove(port: u16) {
    // Ignore the error: a leftover certificate is harmless, because its private key no longer
    // exists.
    let _ = fs::remove_file(file(&directory(), port));
}

/// Loads the certificate that this user's development server on `port` has stored, if any.
pub(crate) fn load(port: u16) -> Option<CertificateDer<'static>> {
    load_from(&directory(), port)
}

/// Returns the development server certificate to trust for `endpoint`, if any. The endpoint is
/// `host:port` or `https://host:port`.
pub(crate) fn certificate_for(endpoint: &str) -> Option<CertificateDer<'static>> {
    loopback_port(endpoint).and_then(load)
}

/// Returns the path where a development server stores its API key: `kes-dev-apikey.txt` in the
/// temporary directory.
pub(crate) fn api_key_path() -> PathBuf {
    std::env::temp_dir().join("kes-dev-apikey.txt")
}

/// Returns whether this process has acted as the admin of the development server on this machine.
/// That is the case if its client has used the API key at [`api_key_path`].
pub(crate) fn has_used_development_key() -> bool {
    let key = files::read_text(&api_key_path())
        .ok()
        .and_then(|text| ApiKey::parse(text.expose()).ok());
    key.is_some_and(|key| Some(&key.identity()) == super::used_identity())
}

/// Returns the directory in which this user's development servers store their certificates.
fn directory() -> PathBuf {
    match std::env::var_os("XDG_RUNTIME_DIR").filter(|path| Path::new(path).is_absolute()) {
        Some(runtime) => Path::new(&runtime).join("kes"),
        None => system::user_directory(),
    }
}

fn file(directory: &Path, port: u16) -> PathBuf {
    directory.join(format!("dev-{port}.crt"))
}

fn store_in(directory: &Path, port: u16, certificate: &CertificateDer<'_>) -> io::Result<PathBuf> {
    check_private_directory(directory)?;
    let path = file(directory, port);
    let text = pem::encode_certificate(certificate);
    files::write_private(&path, text.as_bytes(), true).map_err(io::Error::other)?;
    Ok(path)
}

fn load_from(directory: &Path, port: u16) -> Option<CertificateDer<'static>> {
    check_private_directory(directory).ok()?;
    let text: SecretBytes = files::read(&file(directory, port)).ok()?;
    pem::certificates(text.expose()).ok()?.into_iter().next()
}

/// Checks that `directory` belongs to this user and is not accessible to other users.
fn check_private_directory(directory: &Path) -> io::Result<()> {
    if system::is_private_directory(directory)? {
        return Ok(());
    }

    Err(io::Error::other(format!(
        "'{}' must be a directory that belongs to this user and is not accessible to others",
        directory.display()
    )))
}

/// Returns the port of `endpoint`, or `None` if its host is not a loopback address or `localhost`.
fn loopback_port(endpoint: &str) -> Option<u16> {
    let authority = endpoint.trim_prefix("https://");
    let authority = authority.split('/').next()?;
    // The last colon starts a port unless it is part of an IPv6 address without brackets. Without a
    // port, that of HTTPS applies.
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.starts_with('[') => {
            (host, port.parse().ok()?)
        }
        _ => (authority, 443),
    };

    let host = host.trim_start_matches('[').trim_end_matches(']');
    let is_loopback = host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    is_loopback.then_some(port)
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn only_loopback_endpoints_have_a_development_port() {
        for (endpoint, port) in [
            ("127.0.0.1:7373", Some(7373)),
            ("https://127.9.9.9:1/", Some(1)),
            ("https://[::1]:7373", Some(7373)),
            ("LOCALHOST:7000", Some(7000)),
            ("https://localhost", Some(443)),
            ("10.0.0.1:7373", None),
            ("https://localhost.example.com:7373", None),
            ("https://127.0.0.1.example.com:7373", None),
            ("127.0.0.1:x", None),
            ("", None),
        ] {
            assert_eq!(loopback_port(endpoint), port, "{endpoint}");
        }
    }

    #[test]
    fn a_stored_certificate_is_found_only_at_its_port() {
        let directory = tempfile::tempdir().expect("a directory");
        fs::set_permissions(directory.path(), Permissions::from_mode(0o700)).expect("changed");
        let certificate = CertificateDer::from(vec![0x30, 0x03, 0x02, 0x01, 0x01]);
        let path = store_in(directory.path(), 7373, &certificate).expect("stored");
        assert_eq!(path, directory.path().join("dev-7373.crt"));
        assert_eq!(load_from(directory.path(), 7373), Some(certificate));
        assert_eq!(load_from(directory.path(), 7374), None);
    }

    #[test]
    fn a_directory_open_to_others_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        fs::set_permissions(directory.path(), Permissions::from_mode(0o700)).expect("changed");
        let certificate = CertificateDer::from(vec![0x30, 0x00]);
        store_in(directory.path(), 1, &certificate).expect("stored");
        fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).expect("changed");
        assert!(store_in(directory.path(), 1, &certificate).is_err());
        assert_eq!(load_from(directory.path(), 1), None);
    }

    #[test]
    fn a_link_to_a_directory_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let link = directory.path().join("link");
        std::os::unix::fs::symlink(directory.path(), &link).expect("linked");
        assert!(check_private_directory(&link).is_err());
    }
}
