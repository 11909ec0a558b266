//! The certificate authority that `kes init` creates, which signs the certificates that nodes
//! present to clients.

use std::net::IpAddr;
use std::time::Duration;

use keswick_base::secret::SecretString;
use rcgen::{
    BasicConstraints, CertificateParams, IsCa, Issuer, KeyUsagePurpose, PublicKeyData as _,
};
use rustls_pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;

use super::certificate::{self, CertificateError, CertificateRequest, parameters, parse};
use super::certificate_key::CertificateKey;
use super::pem;

/// Start of the common name of every authority. The rest is derived from its key, because clients
/// that trust two authorities select the issuer by name.
const NAME_PREFIX: &str = "Keswick authority ";

/// A private key with its self-signed CA certificate.
pub struct Authority {
    key: CertificateKey,
    certificate: CertificateDer<'static>,
}

impl Authority {
    /// Creates an authority with a new P-256 key.
    ///
    /// # Errors
    ///
    /// [`CertificateError`] if the lifetime is too long, or the random number generator fails.
    pub fn generate(lifetime: Duration) -> Result<Self, CertificateError> {
        Self::with_key(CertificateKey::generate()?, lifetime)
    }

    fn with_key(key: CertificateKey, lifetime: Duration) -> Result<Self, CertificateError> {
        let certificate = ca_parameters(&key, lifetime)?
            .self_signed(&key)
            .map_err(CertificateError::Signing)?
            .der()
            .clone();
        Ok(Self { key, certificate })
    }

    /// Reads the result of [`Self::to_pem`]. Returns `None` for anything else, including the
    /// authorities of other programs.
    pub fn from_pem(text: &[u8]) -> Option<Self> {
        let private_key = zeroize::Zeroizing::new(pem::private_key(text, None).ok()?);
        let key = CertificateKey::from_pkcs8(private_key.secret_der())?;
        let certificate = pem::certificates(text).ok()?.pop()?;
        let is_pair = certificate::identity_of(&certificate).ok()? == key.identity();
        (is_pair && has_keswick_issuer(&certificate)).then_some(Self { key, certificate })
    }

    /// Returns the private key, followed by the certificate.
    pub fn to_pem(&self) -> SecretString {
        let key = pem::encode_private_key(self.key.pkcs8().expose());
        SecretString::new([key.expose(), &pem::encode_certificate(&self.certificate)].concat())
    }

    /// Returns the certificate that clients trust.
    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// Creates a key and its certificate. The key has the type of the authority's key, which the
    /// clients already accept.
    ///
    /// The certificate expires with the authority at the latest. It is valid from the authority's
    /// start, so that clients accept it even if the local clock is ahead.
    ///
    /// # Errors
    ///
    /// [`CertificateError`] if a DNS name is not ASCII or the lifetime is too long.
    pub fn issue(
        &self,
        request: &CertificateRequest<'_>,
    ) -> Result<(CertificateKey, CertificateDer<'static>), CertificateError> {
        let key = self.key.generate_alike()?;

        let period = parse(&self.certificate)?.validity().clone();
        let mut params = parameters(&key, request)?;
        params.not_before = period.not_before.to_datetime();
        params.not_after = params.not_after.min(period.not_after.to_datetime());

        // Strict clients, such as Python 3.13, require the key identifiers that these two settings
        // add.
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;

        // An issuer uses the name and the key identifier of the parameters, but not the lifetime.
        let issuer = Issuer::new(ca_parameters(&self.key, Duration::ZERO)?, &self.key);
        let certificate = params
            .signed_by(&key, &issuer)
            .map_err(CertificateError::Signing)?
            .der()
            .clone();
        Ok((key, certificate))
    }
}

/// Returns the contents of the certificate of the authority with `key`. The name and the key
/// identifier must never change, because signed certificates refer to the stored certificate by
/// them.
fn ca_parameters(
    key: &CertificateKey,
    lifetime: Duration,
) -> Result<CertificateParams, CertificateError> {
    let name = format!("{NAME_PREFIX}{:.16}", key.identity().as_str());
    let request = CertificateRequest {
        common_name: Some(&name),
        dns: &[],
        ips: &[],
        not_after: lifetime,
        server_auth: false,
    };

    let mut params = parameters(key, &request)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.extended_key_usages.clear();
    // The key identifier is the start of the public key, and has the usual length of 20 bytes.
    params.key_identifier_method = rcgen::KeyIdMethod::PreSpecified(key.der_bytes()[..20].to_vec());
    Ok(params)
}

/// Returns whether a certificate names any [`Authority`] as its issuer. Verifies no signature.
pub fn has_keswick_issuer(der: &[u8]) -> bool {
    parse(der).is_ok_and(|parsed| {
        parsed
            .issuer()
            .to_string()
            .starts_with(&format!("CN={NAME_PREFIX}"))
    })
}

/// The host names and IP addresses for which a server certificate is valid.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ServerNames {
    /// Host names, which may be wildcards.
    pub dns: Vec<String>,
    /// IPv4 and IPv6 addresses.
    pub ips: Vec<IpAddr>,
}

impl ServerNames {
    /// Reads the names of a certificate.
    ///
    /// # Errors
    ///
    /// [`CertificateError`] if the certificate is malformed.
    pub fn of(der: &[u8]) -> Result<Self, CertificateError> {
        let parsed = parse(der)?;
        let mut names = Self::default();
        let extension = parsed
            .subject_alternative_name()
            .map_err(|_| CertificateError::InvalidExtension("SubjectAltName"))?;

        for name in extension
            .iter()
            .flat_map(|extension| &extension.value.general_names)
        {
            match *name {
                GeneralName::DNSName(name) => names.dns.push(name.to_owned()),
                GeneralName::IPAddress(bytes) => {
                    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
                        names.ips.push(IpAddr::from(v4));
                    } else if let Ok(v6) = <[u8; 16]>::try_from(bytes) {
                        names.ips.push(IpAddr::from(v6));
                    }
                }
                _ => {}
            }
        }

        Ok(names)
    }

    /// Adds a host name or an IP address, unless it is included already.
    #[must_use]
    pub fn with(mut self, host: &str) -> Self {
        match host.parse() {
            Ok(ip) if !self.ips.contains(&ip) => self.ips.push(ip),
            Err(_) if !self.dns.iter().any(|name| name == host) => self.dns.push(host.to_owned()),
            _ => {}
        }
        self
    }

    /// Returns all names and addresses as text.
    pub fn to_list(&self) -> Vec<String> {
        self.dns
            .iter()
            .cloned()
            .chain(self.ips.iter().map(IpAddr::to_string))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api_key::ApiKey;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    #[test]
    fn a_certificate_has_its_names_and_does_not_outlast_the_authority() {
        let text = Authority::generate(10 * DAY)
            .expect("an authority")
            .to_pem();
        let authority = Authority::from_pem(text.expose().as_bytes()).expect("the same authority");

        let names = ServerNames::default()
            .with("a.test")
            .with("::1")
            .with("192.0.2.1")
            .with("a.test");
        assert_eq!(names.to_list(), ["a.test", "::1", "192.0.2.1"]);

        for (days, expected) in [
            (5, std::cmp::Ordering::Less),
            (20, std::cmp::Ordering::Equal),
        ] {
            let request = CertificateRequest {
                common_name: None,
                dns: &names.dns,
                ips: &names.ips,
                not_after: days * DAY,
                server_auth: true,
            };

            let (_, issued) = authority.issue(&request).expect("signed");
            assert_eq!(ServerNames::of(&issued).as_ref(), Ok(&names));
            let [expiry, authority_expiry] = [&issued, authority.certificate()]
                .map(|der| certificate::not_after(der).expect("a time"));
            assert_eq!(expiry.cmp(&authority_expiry), expected);
        }
    }

    #[test]
    fn a_new_authority_uses_p256_and_an_older_one_keeps_ed25519() {
        let ed25519_key = CertificateKey::from(&ApiKey::generate().expect("a key"));
        for (authority, algorithm) in [
            (Authority::generate(DAY), &rcgen::PKCS_ECDSA_P256_SHA256),
            (Authority::with_key(ed25519_key, DAY), &rcgen::PKCS_ED25519),
        ] {
            let text = authority.expect("an authority").to_pem();
            let authority =
                Authority::from_pem(text.expose().as_bytes()).expect("a valid authority");
            let request = CertificateRequest {
                common_name: None,
                dns: &[],
                ips: &[],
                not_after: DAY,
                server_auth: true,
            };

            let (key, issued) = authority.issue(&request).expect("signed");
            assert_eq!([authority.key.algorithm(), key.algorithm()], [algorithm; 2]);
            assert_eq!(certificate::identity_of(&issued), Ok(key.identity()));
        }
    }
}
