//! Tests of server certificate verification.

use std::net::IpAddr;

use rcgen::{
    BasicConstraints, CertificateParams, GeneralSubtree, IsCa, Issuer, KeyPair, NameConstraints,
    PKCS_ED25519,
};
use rustls::crypto::aws_lc_rs;

use super::*;

const ADDRESS: [u8; 4] = [127, 0, 0, 1];

/// Returns the parameters of a certificate for 127.0.0.1, marked as a CA if `is_ca` is set.
fn params(is_ca: bool) -> CertificateParams {
    let mut params = CertificateParams::default();
    let address = IpAddr::from(ADDRESS);
    params
        .subject_alt_names
        .push(rcgen::SanType::IpAddress(address));
    if is_ca {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }
    params
}

fn ca_params() -> CertificateParams {
    params(/* is_ca */ true)
}

fn key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ED25519).expect("a key")
}

/// Returns a self-signed certificate for 127.0.0.1.
fn certificate(is_ca: bool) -> CertificateDer<'static> {
    let key = key();
    params(is_ca)
        .self_signed(&key)
        .expect("a certificate")
        .der()
        .clone()
}

fn verify(
    verifier: &TrustedServerVerifier,
    certificate: &CertificateDer<'_>,
    host: &str,
    now: UnixTime,
) -> Result<(), Error> {
    let name = ServerName::try_from(host).expect("a host");
    verifier
        .verify_server_cert(certificate, &[], &name, &[], now)
        .map(drop)
}

fn verifier_with(
    roots: &[&CertificateDer<'static>],
    pinned: &[&CertificateDer<'static>],
) -> TrustedServerVerifier {
    let owned = |list: &[&CertificateDer<'static>]| list.iter().map(|&der| der.clone()).collect();
    let provider = Arc::new(aws_lc_rs::default_provider());
    TrustedServerVerifier::new(owned(roots), owned(pinned), &provider).expect("a verifier")
}

#[test]
fn a_pinned_certificate_must_match_exactly() {
    let is_ca = false;
    let (pinned, other) = (certificate(is_ca), certificate(is_ca));
    let verifier = verifier_with(&[], &[&pinned]);
    assert_eq!(
        verify(&verifier, &pinned, "localhost", UnixTime::now()),
        Ok(())
    );
    assert_eq!(
        verify(&verifier, &other, "127.0.0.1", UnixTime::now()),
        Err(CertificateError::UnknownIssuer.into())
    );
}

#[test]
fn a_root_as_server_certificate_needs_a_matching_name_and_validity() {
    for is_ca in [true, false] {
        let root = certificate(is_ca);
        let verifier = verifier_with(&[&root], &[]);
        assert_eq!(
            verify(&verifier, &root, "127.0.0.1", UnixTime::now()),
            Ok(())
        );
        assert!(matches!(
            verify(&verifier, &root, "127.0.0.2", UnixTime::now()),
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForNameContext { .. }
            ))
        ));

        let unix_time =
            |seconds| UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds));
        assert!(matches!(
            verify(&verifier, &root, "127.0.0.1", unix_time(1)),
            Err(Error::InvalidCertificate(
                CertificateError::NotValidYetContext { .. }
            ))
        ));
        assert!(matches!(
            verify(&verifier, &root, "127.0.0.1", unix_time(1 << 38)),
            Err(Error::InvalidCertificate(
                CertificateError::ExpiredContext { .. }
            ))
        ));

        let untrusted = certificate(is_ca);
        assert!(verify(&verifier, &untrusted, "127.0.0.1", UnixTime::now()).is_err());
    }
}

/// With common tools, every certificate that a private CA issues is itself marked as a CA.
#[test]
fn a_server_certificate_may_be_marked_as_a_ca() {
    let (ca_key, server_key) = (key(), key());
    let root = ca_params().self_signed(&ca_key).expect("a certificate");
    let issuer = Issuer::new(ca_params(), ca_key);
    let leaf = ca_params()
        .signed_by(&server_key, &issuer)
        .expect("a certificate")
        .der()
        .clone();
    let verifier = verifier_with(&[root.der()], &[]);
    let now = UnixTime::now();
    assert_eq!(verify(&verifier, &leaf, "127.0.0.1", now), Ok(()));
    assert!(matches!(
        verify(&verifier, &leaf, "127.0.0.2", now),
        Err(Error::InvalidCertificate(
            CertificateError::NotValidForNameContext { .. }
        ))
    ));
    // A root with the same name but a different key.
    let verifier = verifier_with(&[&certificate(/* is_ca */ true)], &[]);
    assert_eq!(
        verify(&verifier, &leaf, "127.0.0.1", now),
        Err(CertificateError::UnknownIssuer.into())
    );
}

/// Whether the verifier trusts the CA that has issued the server's certificate.
#[derive(Clone, Copy)]
enum CaTrust {
    Trusted,
    Untrusted,
}

/// Creates a CA with `issuer_params`, lets it issue a certificate with `server_params`, and
/// verifies that certificate for `host`. Returns the text of an error.
fn verify_issued(
    issuer_params: CertificateParams,
    server_params: &CertificateParams,
    host: &str,
    trust: CaTrust,
) -> Result<(), String> {
    let ca_key = key();
    let ca = issuer_params
        .self_signed(&ca_key)
        .expect("a certificate")
        .der()
        .clone();
    let issued = server_params
        .signed_by(&key(), &Issuer::new(issuer_params, ca_key))
        .expect("a certificate");

    let root = match trust {
        CaTrust::Trusted => ca,
        CaTrust::Untrusted => certificate(/* is_ca */ true),
    };
    verify(
        &verifier_with(&[&root], &[]),
        issued.der(),
        host,
        UnixTime::now(),
    )
    .map_err(|error| error.to_string())
}

fn params_named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new([name.to_owned()]).expect("a name");
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, "server");
    params
}

fn constrained_ca(
    permitted: Vec<GeneralSubtree>,
    excluded: Vec<GeneralSubtree>,
) -> CertificateParams {
    let mut ca = ca_params();
    ca.name_constraints = Some(NameConstraints {
        permitted_subtrees: permitted,
        excluded_subtrees: excluded,
    });
    ca
}

#[test]
fn a_wildcard_may_precede_a_single_label() {
    let (server, host) = (params_named("*.vault-internal"), "Vault-0.vault-internal");
    assert_eq!(
        verify_issued(ca_params(), &server, host, CaTrust::Trusted),
        Ok(())
    );
    assert!(verify_issued(ca_params(), &server, host, CaTrust::Untrusted).is_err());
    for other in [
        "vault-internal",
        "a.b.vault-internal",
        "a.other",
        "a.vault-internal.test",
        "127.0.0.1",
    ] {
        assert!(
            verify_issued(ca_params(), &server, other, CaTrust::Trusted).is_err(),
            "{other}"
        );
    }

    // The name constraints of the CA still apply.
    let subtree = |name: &str| vec![GeneralSubtree::DnsName(name.to_owned())];
    for ca in [
        constrained_ca(subtree("example.org"), Vec::new()),
        constrained_ca(Vec::new(), subtree("vault-internal")),
        constrained_ca(Vec::new(), subtree("vault-0.vault-internal")),
    ] {
        assert!(verify_issued(ca, &server, host, CaTrust::Trusted).is_err());
    }
}

#[test]
fn an_unsupported_certificate_is_rejected_with_a_remedy() {
    let (plain, mut any_purpose, mut critical_policy) = (
        params_named("a.test"),
        params_named("a.test"),
        params_named("a.test"),
    );
    any_purpose.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::Any];
    // The extension certificatePolicies, with the single policy 1.2.3.4.
    let mut policy = rcgen::CustomExtension::from_oid_content(
        &[2, 5, 29, 32],
        vec![0x30, 7, 0x30, 5, 6, 3, 42, 3, 4],
    );
    policy.set_criticality(true);
    critical_policy.custom_extensions = vec![policy];
    let directory = vec![GeneralSubtree::DirectoryName(
        plain.distinguished_name.clone(),
    )];

    for (ca, server, remedy) in [
        (ca_params(), any_purpose, "with the usage serverAuth"),
        (ca_params(), critical_policy, "certificatePolicies"),
        (
            constrained_ca(directory, Vec::new()),
            plain,
            "directory names",
        ),
    ] {
        let error = verify_issued(ca, &server, "a.test", CaTrust::Trusted).expect_err(remedy);
        assert!(error.contains(remedy), "{error}");
    }
}
