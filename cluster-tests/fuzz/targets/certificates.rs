//! Certificates and their chains. An input is a chain in DER, which starts with the leaf.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use keswick_base::secret::Key256;
use keswick_crypto::api_key::ApiKey;
use keswick_crypto::tls::authority::{ServerNames, has_keswick_issuer};
use keswick_crypto::tls::chain::{FallbackVerifier, Purpose};
use keswick_crypto::tls::expiry::Expiry;
use keswick_crypto::tls::{certificate, pem, unsupported};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, OtherError, RootCertStore};

/// Ends each certificate of an input, so that a wrong length in one doesn't hide the next.
const TERMINATOR: &[u8] = b"<end>";

/// Valid chains from leaf to root, of the two kinds that webpki leaves to our verifier.
static CHAINS: LazyLock<[Vec<CertificateDer<'static>>; 2]> = LazyLock::new(|| {
    let version_1 = concat!(
        include_str!("../../../src/crypto/testdata/pem/v1-issued.pem"),
        include_str!("../../../src/crypto/testdata/pem/v1-ca.pem"),
    );
    [
        pem::certificates(version_1.as_bytes()).expect("PEM"),
        vec![issue(0, 1), issue(1, 2), issue(2, 2)],
    ]
});

static VERIFIER: LazyLock<FallbackVerifier> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CHAINS.iter().filter_map(|chain| chain.last().cloned()));
    FallbackVerifier::new(&roots, &rustls::crypto::aws_lc_rs::default_provider())
});

/// Returns a CA certificate. Each number stands for a fixed name and key.
fn issue(subject: u8, issuer: u8) -> CertificateDer<'static> {
    let [(subject, key), (issuer, issuer_key)] = [subject, issuer].map(|number| {
        let names = ["kes.example.org".to_owned(), "192.0.2.1".to_owned()];
        let mut fields = CertificateParams::new(names).expect("valid names");
        fields
            .distinguished_name
            .push(DnType::CommonName, number.to_string());
        fields.is_ca = IsCa::Ca(BasicConstraints::Constrained(number));
        fields.key_usages = vec![
            KeyUsagePurpose::DigitalSignature,
            KeyUsagePurpose::KeyCertSign,
        ];
        fields.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];

        let key = ApiKey::from_seed(Key256::new([number; 32])).to_pkcs8_der();
        (fields, KeyPair::try_from(key.expose()).expect("a key"))
    });

    subject
        .signed_by(&key, &Issuer::new(issuer, issuer_key))
        .expect("a certificate")
        .into()
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let terminated = |der: &CertificateDer<'_>| [der, TERMINATOR].concat();
    CHAINS
        .iter()
        .map(|chain| chain.iter().flat_map(terminated).collect())
        .collect()
}

pub(super) fn check(mut input: &[u8]) -> bool {
    let mut chain = Vec::new();
    while let Some(end) = memchr::memmem::find(input, TERMINATOR) {
        chain.push(CertificateDer::from(&input[..end]));
        input = &input[end + TERMINATOR.len()..];
    }
    let Some((leaf, sent)) = chain.split_first() else {
        return false;
    };

    let _ = certificate::validity(leaf);
    let _ = certificate::identity_of(leaf);
    let _ = certificate::subject_of(leaf);
    let _ = certificate::is_ca(leaf);
    let _ = certificate::has_dns_or_ip_san(leaf);
    let _ = has_keswick_issuer(leaf);
    let _ = ServerNames::of(leaf);
    let _ = Expiry::of_chain(&chain);
    let _ = Expiry::of_issuers(&chain, sent);
    let _ = unsupported::explain(CertificateError::BadSignature.into(), leaf);

    let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
    let is_trusted = [Purpose::Server, Purpose::Client]
        .into_iter()
        .any(|purpose| {
            let cause = OtherError(Arc::new(webpki::Error::CaUsedAsEndEntity));
            let refusal = CertificateError::Other(cause).into();
            VERIFIER
                .verify_rejected(refusal, leaf, sent, purpose, now)
                .is_ok()
        });

    // A mutation can't forge a signature.
    if is_trusted {
        assert!(
            CHAINS
                .iter()
                .flatten()
                .any(|issued| signed_part(issued) == signed_part(leaf))
        );
    }
    is_trusted
}

fn signed_part(der: &[u8]) -> Vec<u8> {
    let (_, parsed) = x509_parser::parse_x509_certificate(der).expect("a certificate");
    parsed.tbs_certificate.as_ref().to_vec()
}
