//! Certificates for the identities used in the recorded transcripts, including hostile variants.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519,
    PKCS_RSA_SHA256, PublicKeyData, SanType, SignatureAlgorithm,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use serde_json::Value;
use sha2::{Digest, Sha256};

/// The identities of `data/ids.json`: name → `{api_key, identity}`.
pub(crate) static IDS: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(include_str!("../../data/ids.json")).expect("ids.json"));

/// A client's certificate chain and the private key of its first certificate.
#[derive(Debug)]
pub(crate) struct Credentials {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
    /// The identity of the first certificate.
    pub(crate) identity: String,
}

/// How a certificate differs from a normal client certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CertificateVariant {
    Usual,
    Authority,
    Expired,
}

/// Returns the API key of the identity `name` in `IDS`.
pub(crate) fn api_key(name: &str) -> String {
    IDS[name]["api_key"]
        .as_str()
        .expect("recorded identity")
        .to_owned()
}

/// Returns the identity (hex) of `name` in `IDS`.
pub(crate) fn identity(name: &str) -> String {
    IDS[name]["identity"]
        .as_str()
        .expect("recorded identity")
        .to_owned()
}

/// Returns the Ed25519 key pair of an API key (`kes:v1:` + base64 of a zero byte and the seed).
pub(crate) fn key_of_api_key(api_key: &str) -> KeyPair {
    let bytes = decode_base64(api_key.trim_start_matches("kes:v1:"));
    assert_eq!(bytes.len(), 33, "API key of 33 bytes");
    // PKCS#8 version 1 around an RFC 8410 private key.
    let mut pkcs8 = vec![
        0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04,
        0x20,
    ];
    pkcs8.extend_from_slice(&bytes[1..]);
    KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(pkcs8), &PKCS_ED25519)
        .expect("Ed25519 key")
}

/// Returns the identity of a key: the hex SHA-256 of its SubjectPublicKeyInfo.
pub(crate) fn identity_of_key(key: &KeyPair) -> String {
    hex(&Sha256::digest(key.subject_public_key_info()))
}

/// Encodes `bytes` as lower-case hex.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Encodes `bytes` as standard padded base64.
pub(crate) fn encode_base64(bytes: &[u8]) -> String {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.encode(bytes)
}

/// Decodes standard padded base64.
pub(crate) fn decode_base64(text: &str) -> Vec<u8> {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD
        .decode(text)
        .unwrap_or_else(|error| panic!("base64 {text:?}: {error}"))
}

/// Creates a self-signed client certificate for `key`.
pub(crate) fn certificate(key: &KeyPair, shape: CertificateVariant) -> Certificate {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, identity_of_key(key));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params.is_ca = IsCa::ExplicitNoCa;
    match shape {
        CertificateVariant::Usual => {}
        CertificateVariant::Authority => params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained),
        CertificateVariant::Expired => {
            params.not_before = rcgen::date_time_ymd(2001, 1, 1);
            params.not_after = rcgen::date_time_ymd(2002, 1, 1);
        }
    }
    params.self_signed(key).expect("self-signed certificate")
}

impl Credentials {
    /// Creates credentials from an unvalidated `chain` and the key of its first certificate.
    pub(crate) fn new(key: &KeyPair, chain: Vec<CertificateDer<'static>>) -> Arc<Self> {
        // aws-lc-rs writes PKCS#8 for every key type that is generated here.
        let key_der = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
        Arc::new(Self {
            chain,
            key: key_der,
            identity: identity_of_key(key),
        })
    }

    /// Creates credentials with a normal client certificate for `key`.
    pub(crate) fn of_key(key: &KeyPair) -> Arc<Self> {
        Self::new(
            key,
            vec![certificate(key, CertificateVariant::Usual).der().clone()],
        )
    }

    /// Creates credentials with a new key of the given type.
    pub(crate) fn generate(algorithm: &'static SignatureAlgorithm) -> Arc<Self> {
        Self::of_key(&KeyPair::generate_for(algorithm).expect("key pair"))
    }

    /// Creates the credentials that an API key stands for.
    pub(crate) fn of_api_key(api_key: &str) -> Arc<Self> {
        Self::of_key(&key_of_api_key(api_key))
    }

    /// Returns the credentials of the client that the recorded transcripts call `name`.
    ///
    /// Some names are special: `two` is a chain of two client certificates, `chain` a client certificate and a CA,
    /// `old` an expired certificate, `adminca` a CA, and `forged` a CA of `unknown` followed by the admin's
    /// certificate.
    pub(crate) fn named(name: &str) -> Arc<Self> {
        // Cache the admin's credentials: most requests use them, and creating a certificate costs as much as a request.
        static ADMIN: LazyLock<Arc<Credentials>> =
            LazyLock::new(|| Credentials::of_api_key(&api_key("admin")));
        let key = |id: &str| key_of_api_key(&api_key(id));
        let der = |id: &str, shape| certificate(&key(id), shape).der().clone();
        match name {
            "admin" => Arc::clone(&ADMIN),
            "two" => Self::new(
                &key("admin"),
                vec![
                    der("admin", CertificateVariant::Usual),
                    der("app", CertificateVariant::Usual),
                ],
            ),
            "chain" => Self::new(
                &key("admin"),
                vec![
                    der("admin", CertificateVariant::Usual),
                    der("unknown", CertificateVariant::Authority),
                ],
            ),
            "old" => Self::new(
                &key("admin"),
                vec![der("admin", CertificateVariant::Expired)],
            ),
            "adminca" => Self::new(
                &key("admin"),
                vec![der("admin", CertificateVariant::Authority)],
            ),
            "forged" => Self::new(
                &key("unknown"),
                vec![
                    der("unknown", CertificateVariant::Authority),
                    der("admin", CertificateVariant::Usual),
                ],
            ),
            "rsa" => Self::generate(&PKCS_RSA_SHA256),
            "ec" => Self::generate(&PKCS_ECDSA_P256_SHA256),
            "ec384" => Self::generate(&PKCS_ECDSA_P384_SHA384),
            "ed25519" => Self::generate(&PKCS_ED25519),
            _ => Self::of_api_key(&api_key(name)),
        }
    }
}

/// Returns a new server certificate for `localhost` and 127.0.0.1 and its key, as PEM.
pub(crate) fn server_pem() -> (String, String) {
    server_pem_with(|_| ())
}

/// Returns a PEM certificate and key for a server. The certificate expires after `lifetime`.
pub(crate) fn server_pem_with_lifetime(lifetime: Duration) -> (String, String) {
    let end = std::time::SystemTime::now() + lifetime;
    server_pem_with(|params| params.not_after = end.into())
}

/// Returns a client certificate of the identity `name` as PEM. It is valid for the `days` counted from now, and has the
/// identity as its subject, like the certificate of an API key.
pub(crate) fn client_pem_for_days(name: &str, days: std::ops::Range<i32>) -> String {
    let time = |day: i32| {
        let (now, distance) = (
            std::time::SystemTime::now(),
            Duration::from_secs(86_400) * day.unsigned_abs(),
        );
        if day < 0 {
            now - distance
        } else {
            now + distance
        }
    };
    let mut params = CertificateParams::default();
    (params.not_before, params.not_after) = (time(days.start).into(), time(days.end).into());
    params
        .distinguished_name
        .push(DnType::CommonName, identity(name));
    params
        .self_signed(&key_of_api_key(&api_key(name)))
        .expect("a certificate")
        .pem()
}

/// Returns an expired server certificate and its key, as PEM.
pub(crate) fn expired_server_pem() -> (String, String) {
    server_pem_with(|params| {
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.not_after = rcgen::date_time_ymd(2021, 1, 1);
    })
}

fn server_pem_with(change: impl FnOnce(&mut CertificateParams)) -> (String, String) {
    let key = KeyPair::generate_for(&PKCS_ED25519).expect("server key");
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).expect("DNS name");
    params
        .subject_alt_names
        .push(SanType::IpAddress([127, 0, 0, 1].into()));
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.is_ca = IsCa::ExplicitNoCa;
    change(&mut params);
    let certificate = params.self_signed(&key).expect("server certificate");
    (certificate.pem(), key.serialize_pem())
}

/// Builds a TLS server configuration from the certificate and key that [`server_pem`] returns.
pub(crate) fn server_tls(certificate: &str, key: &str) -> rustls::ServerConfig {
    let certificate = CertificateDer::from_pem_slice(certificate.as_bytes());
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(
            vec![certificate.expect("a certificate")],
            key.expect("a key"),
        )
        .expect("a certificate and its key")
}

/// Returns a client certificate for the identity `name` and its key, as PEM.
pub(crate) fn client_pem(name: &str) -> (String, String) {
    let key = key_of_api_key(&api_key(name));
    (
        certificate(&key, CertificateVariant::Usual).pem(),
        key.serialize_pem(),
    )
}

/// Timeout for a TLS handshake or a response.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

#[test]
fn recorded_api_keys_yield_the_recorded_identities() {
    for (name, id) in IDS.as_object().expect("object") {
        let key = key_of_api_key(id["api_key"].as_str().expect("api key"));
        assert_eq!(
            identity_of_key(&key),
            id["identity"].as_str().expect("identity"),
            "{name}"
        );
    }
}
