//! The development server, which keeps keys in memory and generates its certificate and API key at
//! startup.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use keswick_crypto::api_key::ApiKey;
use keswick_crypto::tls::certificate_key::CertificateKey;
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, SanType};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use super::error::NodeError;

/// Credentials that a development server generates at startup.
pub struct DevCredentials {
    /// API key of the admin.
    pub api_key: ApiKey,
    /// The server's certificate, self-signed.
    pub certificate: CertificateDer<'static>,
    /// Private key of the certificate.
    pub key: PrivateKeyDer<'static>,
}

/// Lifetime of the certificate.
const LIFETIME: std::time::Duration = std::time::Duration::from_secs(90 * 24 * 3600);

impl DevCredentials {
    /// Generates an API key, and a certificate for `addresses`.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the random number generator fails or the certificate can't be created.
    pub fn new(addresses: &[IpAddr]) -> Result<Self, NodeError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, "localhost");
        params.subject_alt_names = addresses.iter().copied().map(SanType::IpAddress).collect();
        if let Ok(name) = "localhost".try_into() {
            params.subject_alt_names.push(SanType::DnsName(name));
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];

        let now = std::time::SystemTime::now();
        params.not_before = now.into();
        params.not_after = (now + LIFETIME).into();

        let pair = CertificateKey::generate()?;
        let certificate = params.self_signed(&pair).map_err(NodeError::Certificate)?;

        Ok(Self {
            api_key: ApiKey::generate()?,
            certificate: certificate.der().clone(),
            key: PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(pair.pkcs8().expose().to_vec())),
        })
    }
}

/// Returns the IP addresses at which a server that listens on `address` is reachable. For a
/// wildcard address, these are the IPv4 addresses of all interfaces, or the IPv6 addresses if there
/// are no IPv4 ones.
///
/// # Errors
///
/// [`NodeError::Address`] if there is no usable address.
pub fn local_addresses(address: SocketAddr) -> Result<Vec<IpAddr>, NodeError> {
    if !address.ip().is_unspecified() {
        return Ok(vec![address.ip()]);
    }

    let interfaces = if_addrs::get_if_addrs().map_err(|source| NodeError::System {
        what: "the list of network interfaces",
        source,
    })?;
    let mut candidates: Vec<IpAddr> = interfaces
        .into_iter()
        .map(|interface| interface.ip())
        .collect();
    candidates.retain(|ip| !is_link_local(ip) && !ip.is_multicast());

    let mut addresses: Vec<IpAddr> = candidates.iter().copied().filter(IpAddr::is_ipv4).collect();
    if addresses.is_empty() {
        addresses = candidates;
    }
    // Put 127.0.0.1 first: `false` sorts before `true`.
    addresses.sort_by_key(|ip| (*ip != IpAddr::V4(Ipv4Addr::LOCALHOST), *ip));
    addresses.dedup();

    if addresses.is_empty() {
        return Err(NodeError::Address(
            "no IPv4 or IPv6 addresses available".to_owned(),
        ));
    }
    Ok(addresses)
}

fn is_link_local(ip: &IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}
