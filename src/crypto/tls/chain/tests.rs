//! Tests of chain verification: a valid chain, and each way in which a chain can be invalid.
//!
//! The verifier only re-checks leaf certificates that webpki has rejected for being marked as a CA,
//! or for having version 1. That is why the leaves in these tests are CAs.

use std::sync::Arc;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints, PKCS_ED25519,
    date_time_ymd,
};
use rustls::crypto::aws_lc_rs;

use super::*;
use crate::tls::pem;

const CA: IsCa = IsCa::Ca(BasicConstraints::Unconstrained);

/// A certificate and the key for issuing other certificates.
struct Authority {
    der: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn root(params: CertificateParams) -> Self {
        let key = KeyPair::generate_for(&PKCS_ED25519).expect("a key");
        let der = params.self_signed(&key).expect("a certificate");
        Self {
            der: der.der().clone(),
            issuer: Issuer::new(params, key),
        }
    }

    fn issue(&self, params: CertificateParams) -> Self {
        let key = KeyPair::generate_for(&PKCS_ED25519).expect("a key");
        let der = params.signed_by(&key, &self.issuer);
        Self {
            der: der.expect("a certificate").der().clone(),
            issuer: Issuer::new(params, key),
        }
    }
}

fn params_named(name: &str, is_ca: IsCa) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = is_ca;
    params
}

fn params_with(name: &str, change: impl Fn(&mut CertificateParams)) -> CertificateParams {
    let mut params = params_named(name, CA);
    change(&mut params);
    params
}

fn rejection(cause: webpki::Error) -> Error {
    CertificateError::Other(OtherError(Arc::new(cause))).into()
}

/// Returns the time of all verifications, which is in the year 2033.
fn now() -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(2_000_000_000))
}

fn verify_rejected_with_root(
    rejection: Error,
    root: &CertificateDer<'static>,
    peer_chain: &[&Authority],
    certificate: &CertificateDer<'_>,
) -> Result<(), Error> {
    let mut roots = RootCertStore::empty();
    roots.add(root.clone()).expect("a root");
    let verifier = FallbackVerifier::new(&roots, &aws_lc_rs::default_provider());
    let peer_chain: Vec<_> = peer_chain.iter().map(|ca| ca.der.clone()).collect();
    verifier.verify_rejected(rejection, certificate, &peer_chain, Purpose::Client, now())
}

/// Verifies `leaf` as if webpki had rejected it for being a CA.
fn verify(root: &Authority, peer_chain: &[&Authority], leaf: &Authority) -> Result<(), Error> {
    let rejection = rejection(webpki::Error::CaUsedAsEndEntity);
    verify_rejected_with_root(rejection, &root.der, peer_chain, &leaf.der)
}

fn unknown_issuer() -> Result<(), Error> {
    Err(CertificateError::UnknownIssuer.into())
}

#[test]
fn a_chain_leads_to_a_root() {
    let root = Authority::root(params_named("root", CA));
    assert_eq!(
        verify(&root, &[], &root.issue(params_named("leaf", CA))),
        Ok(())
    );

    let first = root.issue(params_named("first", CA));
    let second = first.issue(params_named("second", CA));
    let leaf = second.issue(params_named("leaf", CA));
    assert_eq!(verify(&root, &[&first, &second], &leaf), Ok(()));
    assert_eq!(verify(&root, &[&second, &first], &leaf), Ok(()));
    assert_eq!(verify(&root, &[&second], &leaf), unknown_issuer());
    // A matching name is not enough without a valid signature.
    let namesake = Authority::root(params_named("root", CA));
    assert_eq!(
        verify(&namesake, &[&first, &second], &leaf),
        unknown_issuer()
    );
    let namesake = root.issue(params_named("second", CA));
    assert_eq!(verify(&root, &[&first, &namesake], &leaf), unknown_issuer());
}

#[test]
fn an_issuer_must_be_allowed_to_issue_certificates() {
    let root = Authority::root(params_named("root", CA));
    let constraints = || {
        Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("example".to_owned())],
            excluded_subtrees: Vec::new(),
        })
    };

    for (case, params) in [
        ("no CA", params_named("ca", IsCa::ExplicitNoCa)),
        (
            "expired",
            params_with("ca", |ca| ca.not_after = date_time_ymd(2030, 1, 1)),
        ),
        (
            "another use",
            params_with("ca", |ca| ca.key_usages = vec![KeyUsagePurpose::CrlSign]),
        ),
        (
            "another purpose",
            params_with("ca", |ca| {
                ca.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
            }),
        ),
        // The verifier doesn't evaluate name constraints, so it rejects every issuer that has any.
        (
            "name constraints",
            params_with("ca", |ca| ca.name_constraints = constraints()),
        ),
    ] {
        let ca = root.issue(params);
        let leaf = ca.issue(params_named("leaf", CA));
        assert_eq!(verify(&root, &[&ca], &leaf), unknown_issuer(), "{case}");
    }

    // A CA with the path length 0 may issue a leaf, but no intermediate CA.
    let ca = root.issue(params_with("ca", |ca| {
        ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        ca.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    }));
    let next = ca.issue(params_named("next", CA));
    assert_eq!(verify(&root, &[&ca], &next), Ok(()));
    let leaf = next.issue(params_named("leaf", CA));
    assert_eq!(verify(&root, &[&ca, &next], &leaf), unknown_issuer());

    // A root with name constraints is rejected too.
    let root = Authority::root(params_with("root", |root| {
        root.name_constraints = constraints();
    }));
    let leaf = root.issue(params_named("leaf", CA));
    assert_eq!(verify(&root, &[], &leaf), unknown_issuer());
}

#[test]
fn the_certificate_itself_is_checked() {
    let root = Authority::root(params_named("root", CA));
    let expired = root.issue(params_with("leaf", |leaf| {
        leaf.not_after = date_time_ymd(2030, 1, 1);
    }));
    assert!(matches!(
        verify(&root, &[], &expired),
        Err(Error::InvalidCertificate(
            CertificateError::ExpiredContext { .. }
        ))
    ));
    let server_only = root.issue(params_with("leaf", |leaf| {
        leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    }));
    assert_eq!(
        verify(&root, &[], &server_only),
        Err(CertificateError::InvalidPurpose.into())
    );
}

#[test]
fn other_webpki_rejections_are_not_overridden() {
    let root = Authority::root(params_named("root", CA));
    let (leaf, not_a_ca) = (
        root.issue(params_named("leaf", CA)),
        root.issue(params_named("leaf", IsCa::ExplicitNoCa)),
    );
    let revoked = || Error::from(CertificateError::Revoked);
    assert_eq!(
        verify_rejected_with_root(revoked(), &root.der, &[], &leaf.der),
        Err(revoked())
    );
    // The certificate is not a CA, so the rejection was about another certificate and still
    // applies.
    assert!(verify(&root, &[], &not_a_ca).is_err());
}

#[test]
fn version_1_certificates_are_accepted() {
    let read = |file: &[u8]| pem::certificates(file).expect("a certificate").remove(0);
    let leaf = read(include_bytes!("../../testdata/pem/v1-issued.pem"));
    let ca = read(include_bytes!("../../testdata/pem/v1-ca.pem"));
    let verify = |root: &CertificateDer<'static>| {
        let rejection = rejection(webpki::Error::UnsupportedCertVersion);
        verify_rejected_with_root(rejection, root, &[], &leaf)
    };
    assert_eq!(verify(&ca), Ok(()));
    let other = Authority::root(params_named("CA", CA));
    assert_eq!(verify(&other.der), unknown_issuer());
}
