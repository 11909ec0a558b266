//! Tests of server verification and client certificates.

use keswick_test_services::pki::TempCertificateDirectory;
use keswick_test_services::server::FakeServer;

use super::{get, respond_ok, settings};
use crate::{HttpClient, RemoteError, Roots, TlsOptions};

/// Sends a request to a TLS server with a certificate from `pki`, and returns the status.
async fn status(
    pki: &TempCertificateDirectory,
    wants_client: bool,
    tls: TlsOptions,
) -> Result<u16, RemoteError> {
    let server = FakeServer::start_tls(pki.server(wants_client), respond_ok);
    let mut settings = settings(&[&server]);
    settings.tls = tls;
    let client = HttpClient::new(settings).expect("a client");
    client.send(&get("/")).await.map(|response| response.status)
}

#[tokio::test]
async fn the_server_certificate_must_be_from_a_trusted_ca() {
    let pki = TempCertificateDirectory::generate();
    let options = |roots| TlsOptions {
        roots,
        ..TlsOptions::default()
    };
    let error = status(&pki, false, options(Roots::System))
        .await
        .expect_err("not trusted");
    assert!(
        matches!(&error, RemoteError::Connect { .. }) && !error.may_end_by_itself(),
        "{error}"
    );
    assert!(error.to_string().contains("UnknownIssuer"), "{error}");
    assert_eq!(
        status(&pki, false, options(Roots::Only(pki.path("ca.pem")))).await,
        Ok(200)
    );
    assert_eq!(
        status(&pki, false, options(Roots::SystemAnd(pki.path("ca.pem")))).await,
        Ok(200)
    );

    std::fs::create_dir_all(pki.path("folder/..data")).expect("a directory");
    std::fs::copy(pki.path("ca.pem"), pki.path("folder/ca.crt")).expect("copied");
    assert_eq!(
        status(&pki, false, options(Roots::Only(pki.path("folder")))).await,
        Ok(200)
    );
}

#[tokio::test]
async fn the_client_presents_its_certificate() {
    let pki = TempCertificateDirectory::generate();
    let roots = Roots::Only(pki.path("ca.pem"));
    let anonymous = TlsOptions {
        roots: roots.clone(),
        ..TlsOptions::default()
    };
    assert!(status(&pki, true, anonymous).await.is_err());
    let files = (pki.path("client.pem"), pki.path("client.key"));
    let with_certificate = TlsOptions {
        server_name: None,
        roots,
        client_certificate: Some(files),
    };
    assert_eq!(status(&pki, true, with_certificate).await, Ok(200));
}

#[test]
fn errors_name_unusable_tls_files() {
    let pki = TempCertificateDirectory::generate();
    pki.write("empty.pem", "");
    std::fs::create_dir(pki.path("none")).expect("a directory");
    let error = |roots, client_certificate| {
        let loaded = TlsOptions {
            server_name: None,
            roots,
            client_certificate,
        }
        .load();
        loaded.expect_err("an error").to_string()
    };
    let missing = error(Roots::Only(pki.path("missing")), None);
    assert!(missing.contains("missing: no such file"), "{missing}");
    for name in ["empty.pem", "none"] {
        let empty = error(Roots::Only(pki.path(name)), None);
        assert!(empty.contains(name) && empty.contains("PEM"), "{empty}");
    }
    let swapped = Some((pki.path("client.key"), pki.path("client.pem")));
    let swapped = error(Roots::System, swapped);
    assert!(swapped.contains("client.key"), "{swapped}");
    let foreign = Some((pki.path("ca.pem"), pki.path("client.key")));
    let foreign = error(Roots::System, foreign);
    assert!(foreign.contains("match"), "{foreign}");
}
