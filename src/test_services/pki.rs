//! Certificate files for tests: a CA, a server for `localhost`, and a client.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::RootCertStore;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use tempfile::TempDir;

/// Temporary directory with `ca.pem`, `server.pem`, `server.key`, `client.pem` and `client.key`.
/// Removed on drop.
pub struct TempCertificateDirectory {
    dir: TempDir,
}

impl AsRef<Path> for TempCertificateDirectory {
    fn as_ref(&self) -> &Path {
        self.dir.path()
    }
}

impl TempCertificateDirectory {
    pub fn generate() -> Self {
        let mut params = CertificateParams::new(Vec::new()).expect("names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        let ca = CertifiedIssuer::self_signed(params, key).expect("an authority");
        let pki = Self {
            dir: tempfile::tempdir().expect("a directory"),
        };
        pki.write("ca.pem", &ca.pem());
        for (file, name) in [("server", "localhost"), ("client", "client")] {
            let key = KeyPair::generate().expect("a key");
            let params = CertificateParams::new(vec![name.to_owned()]).expect("names");
            let certificate = params.signed_by(&key, &ca).expect("a certificate");
            pki.write(&format!("{file}.pem"), &certificate.pem());
            pki.write(&format!("{file}.key"), &key.serialize_pem());
        }
        pki
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).expect("written");
    }

    /// Returns the server's TLS config, which requires a client certificate if `wants_client` is
    /// true.
    pub fn server(&self, wants_client: bool) -> rustls::ServerConfig {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let certificate =
            |name: &str| CertificateDer::from_pem_file(self.path(name)).expect("a certificate");
        let builder = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .expect("versions");
        let builder = if wants_client {
            let mut roots = RootCertStore::empty();
            roots.add(certificate("ca.pem")).expect("a root");
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
            builder.with_client_cert_verifier(verifier.build().expect("a verifier"))
        } else {
            builder.with_no_client_auth()
        };
        let key = PrivateKeyDer::from_pem_file(self.path("server.key")).expect("a key");
        builder
            .with_single_cert(vec![certificate("server.pem")], key)
            .expect("a server")
    }
}
