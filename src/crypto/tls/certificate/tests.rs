//! Tests of certificates: identities, extensions, hostile input.

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use keswick_base::secret::Key256;
use proptest::prelude::*;
use x509_parser::x509::X509Version;

use super::*;
use crate::tls::pem;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

// DER tags.
const SEQUENCE_TAG: u8 = 0x30;
const SET_TAG: u8 = 0x31;

// Object identifiers of extensions, in DER.
const KEY_USAGE_OID: &[u8] = &[0x55, 0x1d, 0x0f];
const BASIC_CONSTRAINTS_OID: &[u8] = &[0x55, 0x1d, 0x13];

fn key() -> ApiKey {
    ApiKey::from_seed(Key256::new([7; 32]))
}

fn request() -> CertificateRequest<'static> {
    CertificateRequest {
        common_name: None,
        dns: &[],
        ips: &[],
        not_after: 90 * DAY,
        server_auth: false,
    }
}

fn client_certificate() -> CertificateDer<'static> {
    self_signed(&key(), &request()).unwrap()
}

fn from_pem(pem: &str) -> CertificateDer<'static> {
    pem::certificates(pem.as_bytes()).unwrap().remove(0)
}

/// Returns `der` with the first occurrence of `from` replaced by `to`, which must have the same
/// length.
fn patched(der: &[u8], from: &[u8], to: &[u8]) -> Vec<u8> {
    assert_eq!(from.len(), to.len());
    let index = der
        .windows(from.len())
        .position(|window| window == from)
        .unwrap();
    let mut patched = der.to_vec();
    patched[index..index + from.len()].copy_from_slice(to);
    patched
}

fn extension_oids(certificate: &X509Certificate<'_>) -> Vec<String> {
    certificate
        .extensions()
        .iter()
        .map(|extension| extension.oid.to_id_string())
        .collect()
}

#[test]
fn a_client_certificate_has_the_expected_fields() {
    let der = client_certificate();
    let certificate = parse(&der).unwrap();
    assert_eq!(certificate.version(), X509Version::V3);
    // The serial number has 16 random bytes. DER may add a zero byte to keep it positive.
    assert!(certificate.raw_serial().len() <= 17);

    let name = format!("CN={}", key().identity());
    assert_eq!(certificate.subject().to_string(), name);
    assert_eq!(certificate.issuer().to_string(), name);
    let common_name = certificate.subject().iter_common_name().next().unwrap();
    assert_eq!(
        common_name.attr_value().tag(),
        x509_parser::asn1_rs::Tag::PrintableString
    );
    let ed25519_oid = "1.3.101.112";
    assert_eq!(
        certificate.signature_algorithm.algorithm.to_id_string(),
        ed25519_oid
    );

    // Only KeyUsage, ExtendedKeyUsage and BasicConstraints.
    assert_eq!(
        extension_oids(&certificate),
        ["2.5.29.15", "2.5.29.37", "2.5.29.19"]
    );
    let usage = certificate.key_usage().unwrap().unwrap();
    assert!(usage.critical);
    let only_digital_signature = 1;
    assert_eq!(usage.value.flags, only_digital_signature);
    let extended = certificate.extended_key_usage().unwrap().unwrap().value;
    assert!(extended.client_auth && !extended.server_auth);
    let constraints = certificate.basic_constraints().unwrap().unwrap();
    assert!(constraints.critical && !constraints.value.ca);

    // The certificate is backdated by an hour, for machines whose clock is behind.
    let validity = certificate.validity();
    let now = keswick_base::clock::Timestamp::now().seconds;
    assert!((3600..3660).contains(&(now - validity.not_before.timestamp())));
    let lifetime = validity.not_after.timestamp() - validity.not_before.timestamp();
    assert_eq!(lifetime, (90 * 24 + 1) * 60 * 60);
}

#[test]
fn a_certificate_is_signed_with_its_key() {
    let der = client_certificate();
    let certificate = parse(&der).unwrap();
    let signed = certificate.tbs_certificate.as_ref();
    UnparsedPublicKey::new(&ED25519, key().public_key())
        .verify(signed, &certificate.signature_value.data)
        .unwrap();
}

#[test]
fn a_certificate_has_the_identity_of_its_key() {
    let der = client_certificate();
    assert_eq!(spki_of(&der), Ok(&key().spki_der()[..]));
    assert_eq!(identity_of(&der), Ok(key().identity()));
    assert_eq!(is_ca(&der), Ok(false));
    assert_eq!(has_dns_or_ip_san(&der), Ok(false));
}

#[test]
fn serial_numbers_differ() {
    let (first, second) = (client_certificate(), client_certificate());
    assert_ne!(
        parse(&first).unwrap().raw_serial(),
        parse(&second).unwrap().raw_serial()
    );
}

#[test]
fn a_server_certificate_has_the_requested_names() {
    let dns = ["localhost".to_owned(), "*.example.com".to_owned()];
    let ips = ["127.0.0.1".parse().unwrap(), "::1".parse().unwrap()];
    let der = self_signed(
        &key(),
        &CertificateRequest {
            common_name: Some("my@app"),
            dns: &dns,
            ips: &ips,
            server_auth: true,
            ..request()
        },
    )
    .unwrap();

    let certificate = parse(&der).unwrap();
    assert_eq!(certificate.subject().to_string(), "CN=my@app");
    let extended = certificate.extended_key_usage().unwrap().unwrap().value;
    assert!(extended.client_auth && extended.server_auth);

    let names = certificate.subject_alternative_name().unwrap().unwrap();
    let names: Vec<String> = names
        .value
        .general_names
        .iter()
        .map(ToString::to_string)
        .collect();
    assert_eq!(
        names,
        [
            "DNSName(localhost)",
            "DNSName(*.example.com)",
            "IPAddress(7f:00:00:01)",
            "IPAddress(00:00:00:00:00:00:00:00:00:00:00:00:00:00:00:01)",
        ]
    );
    assert_eq!(has_dns_or_ip_san(&der), Ok(true));
}

#[test]
fn a_dns_name_or_an_ip_address_is_enough() {
    let dns = ["localhost".to_owned()];
    let ips = ["127.0.0.1".parse().unwrap()];
    for (dns, ips) in [(&dns[..], &[][..]), (&[][..], &ips[..])] {
        let der = self_signed(
            &key(),
            &CertificateRequest {
                dns,
                ips,
                ..request()
            },
        )
        .unwrap();
        assert_eq!(has_dns_or_ip_san(&der), Ok(true));
    }
}

#[test]
fn impossible_requests_are_refused() {
    let dns = ["münchen.example".to_owned()];
    let error = self_signed(
        &key(),
        &CertificateRequest {
            dns: &dns,
            ..request()
        },
    );
    assert_eq!(error, Err(CertificateError::InvalidDnsName(dns[0].clone())));
    for not_after in [Duration::MAX, 9000 * 365 * DAY] {
        let error = self_signed(
            &key(),
            &CertificateRequest {
                not_after,
                ..request()
            },
        );
        assert_eq!(error, Err(CertificateError::LifetimeTooLong));
    }
}

#[test]
fn certificates_from_other_tools_are_parsed() {
    let ca = from_pem(include_str!("../../testdata/pem/ca-with-text.pem"));
    assert_eq!(is_ca(&ca), Ok(true));
    assert_eq!(has_dns_or_ip_san(&ca), Ok(false));
    let email = from_pem(include_str!("../../testdata/pem/email-san.pem"));
    assert_eq!(is_ca(&email), Ok(false));
    assert_eq!(has_dns_or_ip_san(&email), Ok(false));
}

#[test]
fn version_1_certificates_have_an_identity() {
    let der = from_pem(include_str!("../../testdata/pem/v1.pem"));
    assert_eq!(parse(&der).unwrap().version(), X509Version::V1);
    let key = &pem::blocks(include_bytes!("../../testdata/pem/ed25519-pkcs8.pem"))[0];
    let key = pem::api_key_from_pkcs8(&key.der).unwrap();
    assert_eq!(identity_of(&der), Ok(key.identity()));
    assert_eq!(is_ca(&der), Ok(false));
}

/// A certificate with invalid BasicConstraints must not be treated as a non-CA certificate.
#[test]
fn malformed_or_repeated_extensions_are_refused() {
    let der = client_certificate();

    // Change the value of BasicConstraints from an empty SEQUENCE to an empty SET.
    let constraints_with_tag = |tag: u8| {
        let critical_flag: &[u8] = &[0x01, 0x01, 0xff];
        let octet_string_header: &[u8] = &[0x04, 0x02];
        let empty_value: &[u8] = &[tag, 0];
        [
            BASIC_CONSTRAINTS_OID,
            critical_flag,
            octet_string_header,
            empty_value,
        ]
        .concat()
    };
    let malformed = patched(
        &der,
        &constraints_with_tag(SEQUENCE_TAG),
        &constraints_with_tag(SET_TAG),
    );
    assert_eq!(
        is_ca(&malformed),
        Err(CertificateError::InvalidExtension("BasicConstraints"))
    );

    // Turn the KeyUsage extension into a second BasicConstraints.
    let repeated = patched(&der, KEY_USAGE_OID, BASIC_CONSTRAINTS_OID);
    assert_eq!(
        is_ca(&repeated),
        Err(CertificateError::InvalidExtension("BasicConstraints"))
    );
}

#[test]
fn malformed_certificates_are_rejected() {
    let der = client_certificate();
    assert_eq!(identity_of(b""), Err(CertificateError::Malformed));
    for length in 0..der.len() {
        assert_eq!(
            identity_of(&der[..length]),
            Err(CertificateError::Malformed)
        );
    }
    let mut longer = der.to_vec();
    longer.push(0);
    assert_eq!(identity_of(&longer), Err(CertificateError::TrailingData));
}

fn read_all(der: &[u8]) {
    let _ = identity_of(der);
    let _ = is_ca(der);
    let _ = has_dns_or_ip_san(der);
}

proptest! {
    #[test]
    fn parsing_arbitrary_bytes_never_panics(
        bytes in proptest::collection::vec(any::<u8>(), 0..300),
    ) {
        read_all(&bytes);

        // Also wrap the bytes in a SEQUENCE, so that the parser gets past the outer header. 0x82
        // announces a length of two bytes.
        let length = u16::try_from(bytes.len()).unwrap().to_be_bytes();
        read_all(&[&[SEQUENCE_TAG, 0x82][..], &length, &bytes].concat());
    }

    #[test]
    fn a_changed_certificate_never_panics(
        changes in proptest::collection::vec((0..2000usize, any::<u8>()), 1..4),
    ) {
        let mut der = from_pem(include_str!("../../testdata/pem/email-san.pem")).to_vec();
        for (index, byte) in changes {
            let index = index % der.len();
            der[index] = byte;
        }
        read_all(&der);
    }
}
