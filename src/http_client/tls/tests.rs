//! Tests of the client certificate.

use keswick_crypto::tls::pem;
use rcgen::{CertificateParams, KeyPair, PKCS_ED25519};

use super::*;

#[test]
fn the_private_key_must_match_the_certificate() {
    let (key, other) = (
        KeyPair::generate_for(&PKCS_ED25519).expect("a key"),
        KeyPair::generate_for(&PKCS_ED25519).expect("a key"),
    );
    let certificate = CertificateParams::default()
        .self_signed(&key)
        .expect("a certificate");
    let credentials = |key: &KeyPair| Credentials::Certificate {
        chain: vec![certificate.der().clone()],
        key: PrivateKeyDer::Pkcs8(key.serialize_der().into()),
    };
    let provider = Arc::new(aws_lc_rs::default_provider());
    assert!(matches!(
        client_certificate(credentials(&key), &provider),
        Ok(Some(_))
    ));
    let mismatch = client_certificate(credentials(&other), &provider).expect_err("another key");
    assert_eq!(
        mismatch.to_string(),
        "tls: private key does not match public key"
    );
}

/// MinIO KES accepts X.509 version 1 certificates, so existing clients use them.
#[test]
fn a_version_1_certificate_is_accepted() {
    let file = include_bytes!("../../crypto/testdata/pem/v1-issued.pem");
    let credentials = |key: &[u8]| Credentials::Certificate {
        chain: pem::certificates(file).expect("a certificate"),
        key: pem::private_key(key, None).expect("a key"),
    };
    let provider = Arc::new(aws_lc_rs::default_provider());
    let own = client_certificate(credentials(file), &provider);
    assert!(matches!(own, Ok(Some(_))));
    let other = include_bytes!("../../crypto/testdata/pem/ed25519-pkcs8.pem");
    let other = client_certificate(credentials(other), &provider);
    assert!(matches!(other, Err(TlsError::KeyMismatch)));
}
