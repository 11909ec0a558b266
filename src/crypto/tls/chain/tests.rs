//! Tests of chain verification: a valid chain, and each way in which a chain can be invalid.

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

fn named(name: &str, is_ca: IsCa) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = is_ca;
    params
}

fn params_with(name: &str, change: impl Fn(&mut CertificateParams)) -> CertificateParams {
    let mut params = named(name, CA);
    change(&mut params);
    params
}

fn refusal(cause: webpki::Error) -> Error {
    CertificateError::Other(OtherError(Arc::new(cause))).into()
}

fn now() -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(2_000_000_000))
}

fn verify_rejected_with_root(
    refusal: Error,
    root: &CertificateDer<'static>,
    sent: &[&Authority],
    certificate: &CertificateDer<'_>,
) -> Result<(), Error> {
    let mut roots = RootCertStore::empty();
    roots.add(root.clone()).expect("a root");
    let issuers = FallbackVerifier::new(&roots, &aws_lc_rs::default_provider());
    let sent: Vec<_> = sent.iter().map(|sent| sent.der.clone()).collect();
    issuers.verify_rejected(refusal, certificate, &sent, Purpose::Client, now())
}

fn verify(root: &Authority, sent: &[&Authority], own: &Authority) -> Result<(), Error> {
    let refusal = refusal(webpki::Error::CaUsedAsEndEntity);
    verify_rejected_with_root(refusal, &root.der, sent, &own.der)
}

fn unknown_issuer() -> Result<(), Error> {
    Err(CertificateError::UnknownIssuer.into())
}

#[test]
fn a_chain_leads_to_a_root() {
    let root = Authority::root(named("root", CA));
    assert_eq!(verify(&root, &[], &root.issue(named("own", CA))), Ok(()));

    let first = root.issue(named("first", CA));
    let second = first.issue(named("second", CA));
    let own = second.issue(named("own", CA));
    assert_eq!(verify(&root, &[&first, &second], &own), Ok(()));
    assert_eq!(verify(&root, &[&second, &first], &own), Ok(()));
    assert_eq!(verify(&root, &[&second], &own), unknown_issuer());
    // A matching name is not enough without a valid signature.
    let namesake = Authority::root(named("root", CA));
    assert_eq!(
        verify(&namesake, &[&first, &second], &own),
        unknown_issuer()
    );
    let namesake = root.issue(named("second", CA));
    assert_eq!(verify(&root, &[&first, &namesake], &own), unknown_issuer());
}

#[test]
fn an_issuer_must_be_allowed_to_issue_certificates() {
    let root = Authority::root(named("root", CA));
    let constraints = || {
        Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("example".to_owned())],
            excluded_subtrees: Vec::new(),
        })
    };

    for (what, params) in [
        ("no CA", named("ca", IsCa::ExplicitNoCa)),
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
        (
            "for some names",
            params_with("ca", |ca| ca.name_constraints = constraints()),
        ),
    ] {
        let ca = root.issue(params);
        let own = ca.issue(named("own", CA));
        assert_eq!(verify(&root, &[&ca], &own), unknown_issuer(), "{what}");
    }

    let ca = root.issue(params_with("ca", |ca| {
        ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        ca.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    }));
    let next = ca.issue(named("next", CA));
    assert_eq!(verify(&root, &[&ca], &next), Ok(()));
    let own = next.issue(named("own", CA));
    assert_eq!(verify(&root, &[&ca, &next], &own), unknown_issuer());

    let root = Authority::root(params_with("root", |root| {
        root.name_constraints = constraints();
    }));
    let own = root.issue(named("own", CA));
    assert_eq!(verify(&root, &[], &own), unknown_issuer());
}

#[test]
fn the_certificate_itself_is_checked() {
    let root = Authority::root(named("root", CA));
    let expired = root.issue(params_with("own", |own| {
        own.not_after = date_time_ymd(2030, 1, 1);
    }));
    assert!(matches!(
        verify(&root, &[], &expired),
        Err(Error::InvalidCertificate(
            CertificateError::ExpiredContext { .. }
        ))
    ));
    let of_server = root.issue(params_with("own", |own| {
        own.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    }));
    assert_eq!(
        verify(&root, &[], &of_server),
        Err(CertificateError::InvalidPurpose.into())
    );
}

#[test]
fn other_webpki_rejections_are_not_overridden() {
    let root = Authority::root(named("root", CA));
    let (own, usual) = (
        root.issue(named("own", CA)),
        root.issue(named("own", IsCa::ExplicitNoCa)),
    );
    let revoked = || Error::from(CertificateError::Revoked);
    assert_eq!(
        verify_rejected_with_root(revoked(), &root.der, &[], &own.der),
        Err(revoked())
    );
    // The certificate is not a CA, so the rejection was about another certificate and still
    // applies.
    assert!(verify(&root, &[], &usual).is_err());
}

#[test]
fn version_1_certificates_are_accepted() {
    let read = |file: &[u8]| pem::certificates(file).expect("a certificate").remove(0);
    let own = read(include_bytes!("../../testdata/pem/v1-issued.pem"));
    let ca = read(include_bytes!("../../testdata/pem/v1-ca.pem"));
    let verify = |root: &CertificateDer<'static>| {
        let refusal = refusal(webpki::Error::UnsupportedCertVersion);
        verify_rejected_with_root(refusal, root, &[], &own)
    };
    assert_eq!(verify(&ca), Ok(()));
    let other = Authority::root(named("CA", CA));
    assert_eq!(verify(&other.der), unknown_issuer());
}
