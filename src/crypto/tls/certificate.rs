//! Creates self-signed X.509 certificates and extracts fields from peer certificates.
//!
//! Extraction doesn't verify the signature, validity period or chain. A certificate is rejected if
//! a needed extension is duplicated or malformed.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use keswick_base::identity::Identity;
use rcgen::string::{Ia5String, PrintableString};
use rcgen::{
    CertificateParams, CustomExtension, DistinguishedName, DnType, DnValue,
    ExtendedKeyUsagePurpose, KeyUsagePurpose, SanType, SerialNumber,
};
use rustls_pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension, X509Extension};
use x509_parser::oid_registry::{
    OID_X509_EXT_BASIC_CONSTRAINTS, OID_X509_EXT_SUBJECT_ALT_NAME, Oid,
};
use x509_parser::prelude::FromDer;

use super::certificate_key::CertificateKey;
use crate::api_key::ApiKey;
use crate::random::{self, RandomError};

/// How long before its creation a certificate is valid, so that machines whose clock is behind
/// accept it.
pub const CLOCK_SKEW_ALLOWANCE: Duration = Duration::from_secs(60 * 60);

/// Latest Unix time that X.509 can represent: the end of the year 9999.
const LAST_TIME_SECONDS: u64 = 253_402_300_799;

/// Object identifier of the BasicConstraints extension.
const BASIC_CONSTRAINTS: [u64; 4] = [2, 5, 29, 19];

/// An empty SEQUENCE, which is the BasicConstraints value of a non-CA certificate.
const EMPTY_SEQUENCE: [u8; 2] = [0x30, 0x00];

/// Error from creating or parsing a certificate.
#[derive(thiserror::Error, Clone, PartialEq, Eq, Debug)]
pub enum CertificateError {
    /// The input is not a DER-encoded certificate.
    #[error("x509: malformed certificate")]
    Malformed,
    /// The certificate is followed by extra data.
    #[error("x509: trailing data after the certificate")]
    TrailingData,
    /// The named extension is malformed or occurs twice.
    #[error("x509: certificate with an invalid {0} extension")]
    InvalidExtension(&'static str),
    /// A DNS name is not ASCII.
    #[error("x509: invalid DNS name '{0}': not ASCII")]
    InvalidDnsName(String),
    /// The certificate would expire after the year 9999.
    #[error("x509: certificate lifetime is too long")]
    LifetimeTooLong,
    /// Generating the serial number failed.
    #[error(transparent)]
    Random(#[from] RandomError),
    /// Generating a private key failed.
    #[error("x509: failed to generate a private key")]
    KeyGeneration,
    /// The certificate cannot be signed.
    #[error("x509: failed to sign the certificate: {0}")]
    Signing(rcgen::Error),
}

/// Contents of a new certificate.
#[derive(Clone, Copy, Debug)]
pub struct CertificateRequest<'a> {
    /// Common name of the subject. Defaults to the identity of the key.
    pub common_name: Option<&'a str>,
    /// DNS names to include as subject alternative names.
    pub dns: &'a [String],
    /// IP addresses to include as subject alternative names.
    pub ips: &'a [IpAddr],
    /// Lifetime of the certificate, counted from now.
    pub not_after: Duration,
    /// Whether the certificate allows server authentication. It always allows client
    /// authentication.
    pub server_auth: bool,
}

/// Creates a self-signed, non-CA X.509 v3 certificate for the API key `key`.
///
/// # Errors
///
/// [`CertificateError`] if a DNS name is not ASCII or the lifetime is too long.
pub fn self_signed(
    key: &ApiKey,
    request: &CertificateRequest<'_>,
) -> Result<CertificateDer<'static>, CertificateError> {
    self_signed_by(&CertificateKey::from(key), request)
}

/// Like [`self_signed`], but for a key of any type.
///
/// # Errors
///
/// [`CertificateError`] if a DNS name is not ASCII or the lifetime is too long.
pub fn self_signed_by(
    key: &CertificateKey,
    request: &CertificateRequest<'_>,
) -> Result<CertificateDer<'static>, CertificateError> {
    self_sign(key, parameters(key, request)?)
}

/// Creates a self-signed certificate for a server at `ip`, which is valid from 1970 to 9999. A
/// client that trusts only this certificate gains nothing from an expiry.
///
/// # Errors
///
/// [`CertificateError`] if the random number generator fails.
pub fn self_signed_without_expiry(
    key: &CertificateKey,
    ip: IpAddr,
) -> Result<CertificateDer<'static>, CertificateError> {
    let request = CertificateRequest {
        common_name: None,
        dns: &[],
        ips: &[ip],
        not_after: Duration::ZERO,
        server_auth: true,
    };

    let mut params = parameters(key, &request)?;
    params.not_before = SystemTime::UNIX_EPOCH.into();
    params.not_after = (SystemTime::UNIX_EPOCH + Duration::from_secs(LAST_TIME_SECONDS)).into();
    self_sign(key, params)
}

fn self_sign(
    key: &CertificateKey,
    mut params: CertificateParams,
) -> Result<CertificateDer<'static>, CertificateError> {
    // Avoid `IsCa::ExplicitNoCa`, which would add a subject key identifier.
    let mut no_ca = CustomExtension::from_oid_content(&BASIC_CONSTRAINTS, EMPTY_SEQUENCE.to_vec());
    no_ca.set_criticality(true);
    params.custom_extensions = vec![no_ca];

    let certificate = params.self_signed(key).map_err(CertificateError::Signing)?;
    Ok(certificate.der().clone())
}

/// Converts `request` for `key`, without the extension that says whether the certificate is that of
/// a CA.
pub(super) fn parameters(
    key: &CertificateKey,
    request: &CertificateRequest<'_>,
) -> Result<CertificateParams, CertificateError> {
    let now = SystemTime::now();
    let mut params = CertificateParams::default();
    params.serial_number = Some(SerialNumber::from(random::array::<16>()?.to_vec()));
    params.distinguished_name = subject(request.common_name, key);
    params.not_before = (now - CLOCK_SKEW_ALLOWANCE).into();
    params.not_after = end_of_lifetime(now, request.not_after)?.into();
    params.subject_alt_names = alternative_names(request)?;

    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if request.server_auth {
        params
            .extended_key_usages
            .push(ExtendedKeyUsagePurpose::ServerAuth);
    }

    Ok(params)
}

/// Returns the expiry time of a certificate in seconds since 1970.
///
/// # Errors
///
/// [`CertificateError::Malformed`] if the certificate can't be parsed.
pub fn not_after(der: &CertificateDer<'_>) -> Result<i64, CertificateError> {
    Ok(*validity(der)?.end())
}

/// Returns the validity period of a certificate in seconds since 1970.
///
/// # Errors
///
/// [`CertificateError::Malformed`] if the certificate can't be parsed.
pub fn validity(der: &CertificateDer<'_>) -> Result<RangeInclusive<i64>, CertificateError> {
    let (_, certificate) =
        X509Certificate::from_der(der).map_err(|_| CertificateError::Malformed)?;
    Ok(validity_of(&certificate))
}

pub(super) fn validity_of(certificate: &X509Certificate<'_>) -> RangeInclusive<i64> {
    let validity = certificate.validity();
    validity.not_before.timestamp()..=validity.not_after.timestamp()
}

/// Builds a subject that has only a common name, encoded as PrintableString if possible.
fn subject(common_name: Option<&str>, key: &CertificateKey) -> DistinguishedName {
    let name = common_name.map_or_else(|| key.identity().as_str().to_owned(), str::to_owned);
    let value = match PrintableString::try_from(name.as_str()) {
        Ok(printable) => DnValue::PrintableString(printable),
        Err(_) => DnValue::Utf8String(name),
    };

    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, value);
    subject
}

fn end_of_lifetime(now: SystemTime, lifetime: Duration) -> Result<SystemTime, CertificateError> {
    let last = SystemTime::UNIX_EPOCH + Duration::from_secs(LAST_TIME_SECONDS);
    now.checked_add(lifetime)
        .filter(|end| *end <= last)
        .ok_or(CertificateError::LifetimeTooLong)
}

fn alternative_names(request: &CertificateRequest<'_>) -> Result<Vec<SanType>, CertificateError> {
    let mut names = Vec::with_capacity(request.dns.len() + request.ips.len());
    for dns in request.dns {
        let name = Ia5String::try_from(dns.as_str())
            .map_err(|_| CertificateError::InvalidDnsName(dns.clone()))?;
        names.push(SanType::DnsName(name));
    }
    names.extend(request.ips.iter().copied().map(SanType::IpAddress));
    Ok(names)
}

/// Returns the raw bytes of a certificate's SubjectPublicKeyInfo.
///
/// # Errors
///
/// [`CertificateError`] if the certificate is malformed.
pub fn spki_of(certificate_der: &[u8]) -> Result<&[u8], CertificateError> {
    Ok(parse(certificate_der)?.tbs_certificate.subject_pki.raw)
}

/// Returns the identity of the public key in a certificate of any X.509 version.
///
/// # Errors
///
/// [`CertificateError`] if the certificate is malformed.
pub fn identity_of(certificate_der: &[u8]) -> Result<Identity, CertificateError> {
    spki_of(certificate_der).map(Identity::from_spki)
}

/// Returns the subject of a certificate as text, such as `CN=app`.
///
/// # Errors
///
/// [`CertificateError`] if the certificate is malformed.
pub fn subject_of(certificate_der: &[u8]) -> Result<String, CertificateError> {
    Ok(parse(certificate_der)?.subject().to_string())
}

/// Returns whether a certificate's BasicConstraints mark it as a CA.
///
/// # Errors
///
/// [`CertificateError`] if the certificate or that extension is malformed.
pub fn is_ca(certificate_der: &[u8]) -> Result<bool, CertificateError> {
    is_parsed_ca(&parse(certificate_der)?)
}

pub(super) fn is_parsed_ca(certificate: &X509Certificate<'_>) -> Result<bool, CertificateError> {
    const NAME: &str = "BasicConstraints";
    match extension(certificate, &OID_X509_EXT_BASIC_CONSTRAINTS, NAME)? {
        None => Ok(false),
        Some(ParsedExtension::BasicConstraints(constraints)) => Ok(constraints.ca),
        Some(_) => Err(CertificateError::InvalidExtension(NAME)),
    }
}

/// Returns whether a certificate has a DNS name or an IP address as a subject alternative name.
///
/// # Errors
///
/// [`CertificateError`] if the certificate or its SubjectAltName extension is malformed.
pub fn has_dns_or_ip_san(certificate_der: &[u8]) -> Result<bool, CertificateError> {
    const NAME: &str = "SubjectAltName";
    let certificate = parse(certificate_der)?;
    match extension(&certificate, &OID_X509_EXT_SUBJECT_ALT_NAME, NAME)? {
        None => Ok(false),
        Some(ParsedExtension::SubjectAlternativeName(names)) => Ok(names
            .general_names
            .iter()
            .any(|name| matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_)))),
        Some(_) => Err(CertificateError::InvalidExtension(NAME)),
    }
}

/// Returns whether the extended key usage of a certificate rules out its use by a server.
pub fn forbids_server_use(certificate_der: &[u8]) -> bool {
    parse(certificate_der).is_ok_and(|parsed| {
        let usage = parsed.extended_key_usage().ok().flatten();
        usage.is_some_and(|usage| !usage.value.server_auth && !usage.value.any)
    })
}

/// Returns whether the `renewed` chain seems to lack an intermediate certificate. That is so if the
/// `former` chain has one, and `renewed` is only a certificate that a CA has issued.
pub fn has_lost_intermediate(
    renewed: &[CertificateDer<'_>],
    former: &[CertificateDer<'_>],
) -> bool {
    let has_other_issuer = |der: &CertificateDer<'_>| {
        parse(der).is_ok_and(|parsed| parsed.issuer() != parsed.subject())
    };
    matches!(renewed, [leaf] if has_other_issuer(leaf))
        && former.iter().skip(1).any(has_other_issuer)
}

pub(super) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    let (rest, certificate) =
        X509Certificate::from_der(der).map_err(|_| CertificateError::Malformed)?;
    if !rest.is_empty() {
        return Err(CertificateError::TrailingData);
    }
    Ok(certificate)
}

/// Returns the extension with the given OID, or `None` if it is absent. Fails if the extension
/// occurs twice, but not if it is malformed.
fn extension<'a, 'der>(
    certificate: &'a X509Certificate<'der>,
    oid: &Oid<'_>,
    name: &'static str,
) -> Result<Option<&'a ParsedExtension<'der>>, CertificateError> {
    certificate
        .tbs_certificate
        .get_extension_unique(oid)
        .map(|found| found.map(X509Extension::parsed_extension))
        .map_err(|_| CertificateError::InvalidExtension(name))
}

#[cfg(test)]
mod tests;
