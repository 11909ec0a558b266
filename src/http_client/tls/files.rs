//! Reads certificates and private keys from PEM files.

use std::path::Path;

use keswick_base::identity::Identity;
use keswick_base::os::os_error;
use keswick_crypto::tls::{certificate, pem};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use crate::tls::TlsError;

/// Loads the certificates from a file, or from all files in a directory.
pub(super) fn load_ca_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    if !path.is_dir() {
        return certificates(path);
    }

    let mut loaded = Vec::new();
    let unreadable =
        |error: &std::io::Error| TlsError::File(os_error::describe("open", path, error));
    for entry in std::fs::read_dir(path).map_err(|error| unreadable(&error))? {
        let file = entry.map_err(|error| unreadable(&error))?.path();
        // Skip subdirectories, such as the `..data` that Kubernetes creates in a mounted volume.
        if !file.is_dir() {
            loaded.extend(certificates(&file)?);
        }
    }

    if loaded.is_empty() {
        Err(no_certificate(path))
    } else {
        Ok(loaded)
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    pem::certificates(&read(path)?).map_err(|_| no_certificate(path))
}

fn no_certificate(path: &Path) -> TlsError {
    let path = path.display();
    TlsError::File(format!(
        "'{path}' does not contain a valid X.509 PEM-encoded certificate"
    ))
}

/// Loads a certificate chain and its unencrypted private key. They must have the `identity`, if one
/// is given.
pub(super) fn client_certificate(
    path: &Path,
    key: &Path,
    identity: Option<&Identity>,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
    let chain = certificates(path)?;
    let leaf_identity = chain
        .first()
        .and_then(|leaf| certificate::identity_of(leaf).ok());
    if identity.is_some() && identity != leaf_identity.as_ref() {
        return Err(TlsError::File(format!(
            "'{}' has another identity, which needs a restart",
            path.display()
        )));
    }

    let key = pem::private_key(&read(key)?, None)
        .map_err(|error| TlsError::File(format!("'{}': {error}", key.display())))?;
    Ok((chain, key))
}

fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>, TlsError> {
    std::fs::read(path)
        .map(Zeroizing::new)
        .map_err(|error| TlsError::File(os_error::describe("open", path, &error)))
}
