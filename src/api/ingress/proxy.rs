//! Support for TLS proxies. A trusted proxy forwards its client's certificate in a header.
//!
//! Only the peers listed in the configuration are proxies. The header is ignored for all other
//! peers.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use keswick_access::{AuthenticationError, Peer};
use keswick_base::text::base64;
use keswick_crypto::tls::certificate::identity_of;
use keswick_crypto::tls::parsed_chain::ParsedChain;
use keswick_crypto::tls::pem;
use percent_encoding::percent_decode;
use rustls::pki_types::{CertificateDer, UnixTime};

use super::connection::peer;
use super::tls::{ProxySettings, TlsState};
use crate::Api;
use crate::ingress::handshake_log::certificate_to_watch;
use crate::{ApiError, Headers};

/// Returns the original client of a request that a trusted proxy has forwarded, or `None` if
/// `direct_peer`, the other end of the connection, is not a proxy.
///
/// # Errors
///
/// [`ApiError`] if proxies are configured and the client can't be identified. This applies to all
/// routes.
pub(super) fn forwarded_peer(
    api: &Api,
    tls: &TlsState,
    direct_peer: &Peer,
    headers: &dyn Headers,
) -> Result<Option<Peer>, ApiError> {
    if tls.proxy.identities.is_empty() {
        return Ok(None);
    }

    // A peer without an identity of its own may be a proxy or a client, so the request's client is
    // unknown. It gets the same errors as a proxy that forwards no certificate, or several.
    let identity = match &direct_peer.identity {
        Ok(identity) => identity,
        Err(AuthenticationError::SeveralCertificates) => {
            return Err(ApiError::SeveralForwardedCertificates);
        }
        Err(_) => return Err(ApiError::NoForwardedCertificate),
    };
    if !tls.proxy.identities.contains(identity) {
        return Ok(None);
    }

    let certificate = forwarded_certificate(&tls.proxy, headers)?;
    if let Some(verifier) = &tls.verifier {
        verifier
            .verify_client_cert(&certificate, &[], UnixTime::now())
            .map_err(|_| ApiError::UntrustedForwardedCertificate)?;
    }

    let chain = ParsedChain::new(std::slice::from_ref(&certificate));
    let mut client = peer(/* address */ None, &chain);

    // Record the certificate, so that the operator is warned before it expires.
    if let Some((identity, presented)) = certificate_to_watch(api, tls, &client, chain) {
        api.client_certificates
            .record_forwarded(identity, presented);
    }

    let forwarded_ip = if tls.proxy.ignores_forwarded_for {
        None
    } else {
        headers.last("x-forwarded-for").and_then(parse_address)
    };
    client.ip = forwarded_ip.or(direct_peer.ip);
    Ok(Some(client))
}

/// Returns the client certificate that a proxy has put into the `headers`.
pub(super) fn forwarded_certificate(
    proxy: &ProxySettings,
    headers: &dyn Headers,
) -> Result<CertificateDer<'static>, ApiError> {
    match headers.values(&proxy.certificate_header) {
        [None, _] => Err(ApiError::NoForwardedCertificate),
        [Some(_), Some(_)] => Err(ApiError::SeveralForwardedCertificates),
        [Some(value), None] => parse_certificate(value),
    }
}

/// Parses the first certificate in a header value. It has one of these forms:
///
/// * URL-encoded PEM (nginx, AWS). A `+` is a base64 digit, unless the marker is written as
///   `BEGIN+CERTIFICATE`, which shows that the proxy encodes spaces as `+`;
/// * URL-encoded PEM in the field `Cert` of `X-Forwarded-Client-Cert` (Envoy);
/// * base64 without the PEM markers, optionally URL-encoded, with commas between certificates
///   (HAProxy, Traefik).
fn parse_certificate(value: &[u8]) -> Result<CertificateDer<'static>, ApiError> {
    let parse = || {
        let value = certificate_field(std::str::from_utf8(value).ok()?)?;
        let value = if value.contains("BEGIN+") {
            value.replace('+', " ")
        } else {
            value.to_owned()
        };

        if !has_valid_escapes(value.as_bytes()) {
            return None;
        }

        let text = percent_decode(value.as_bytes()).collect::<Vec<_>>();
        let der = match pem::blocks(&text).into_iter().next() {
            Some(block) if block.label == "CERTIFICATE" => block.der.to_vec(),
            Some(_) => return None,
            None => base64::decode(text.split(|byte| *byte == b',').next()?).ok()?,
        };

        let certificate = CertificateDer::from(der);
        identity_of(&certificate).is_ok().then_some(certificate)
    };

    parse().ok_or(ApiError::InvalidForwardedCertificate)
}

/// Returns the field `Cert` if `value` has Envoy's form, and all of `value` otherwise. Returns
/// `None` if there are several such fields, because the client may have supplied one of them.
fn certificate_field(value: &str) -> Option<&str> {
    let mut fields = value.split("Cert=\"").skip(1);
    match (fields.next(), fields.next()) {
        (None, _) => Some(value),
        (Some(field), None) => Some(field.split_once('"')?.0),
        (Some(_), Some(_)) => None,
    }
}

fn has_valid_escapes(value: &[u8]) -> bool {
    value
        .iter()
        .enumerate()
        .filter(|(_, byte)| **byte == b'%')
        .all(|(at, _)| {
            value
                .get(at + 1..at + 3)
                .is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
        })
}

/// Parses the last address of an `X-Forwarded-For` header, which the proxy itself has added.
/// Earlier entries come from the client, so they are untrusted and may not even be text.
fn parse_address(value: &[u8]) -> Option<IpAddr> {
    let last = value.rsplit(|byte| *byte == b',').next()?;
    let last = std::str::from_utf8(last).ok()?.trim();
    IpAddr::from_str(last)
        .ok()
        .or_else(|| SocketAddr::from_str(last).ok().map(|address| address.ip()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_is_the_one_that_the_proxy_has_added() {
        let ip = |text: &[u8]| parse_address(text).map(|ip| ip.to_string());
        for (text, expected) in [
            (&b"192.0.2.7"[..], "192.0.2.7"),
            (b"203.0.113.66, 192.0.2.7 ", "192.0.2.7"),
            (b"203.0.113.66,192.0.2.7:8080", "192.0.2.7"),
            (b"unknown, [2001:db8::1]:8080", "2001:db8::1"),
            (b"\xff, 192.0.2.7", "192.0.2.7"),
        ] {
            assert_eq!(ip(text).as_deref(), Some(expected), "{text:?}");
        }
        for bad in [
            &b""[..],
            b"unknown",
            b"192.0.2.7,",
            b"192.0.2.7, example.org",
        ] {
            assert_eq!(ip(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn the_last_of_several_header_lines_is_used() {
        let mut headers = http::HeaderMap::new();
        assert_eq!(headers.last("x-forwarded-for"), None);
        for value in ["203.0.113.66", "203.0.113.67", "192.0.2.7"] {
            let value = http::HeaderValue::from_static(value);
            headers.append("x-forwarded-for", value);
        }
        assert_eq!(headers.last("x-forwarded-for"), Some(&b"192.0.2.7"[..]));
    }

    #[test]
    fn the_forms_of_common_proxies_are_accepted() {
        let key = rcgen::KeyPair::generate().expect("a key");
        // These characters ensure that the certificate's base64 contains a `+`.
        let parameters = rcgen::CertificateParams::new(vec![">".repeat(9)]).expect("parameters");
        let der = parameters
            .self_signed(&key)
            .expect("a certificate")
            .der()
            .clone();
        let bare = base64::encode(&der);
        assert!(bare.contains('+'));

        let pem = format!("-----BEGIN CERTIFICATE-----\n{bare}\n-----END CERTIFICATE-----\n");
        let aws = pem.replace(' ', "%20").replace('\n', "%0A");
        let nginx = aws.replace('+', "%2B");
        let envoy = format!("Hash=00;Cert=\"{nginx}\";Subject=\"CN=a\"");

        for value in [
            &aws,
            &nginx,
            &nginx.replace("%20", "+"),
            &envoy,
            &bare,
            &format!("{bare},AAAA"),
        ] {
            assert_eq!(
                parse_certificate(value.as_bytes()).ok().as_ref(),
                Some(&der),
                "{value}"
            );
        }

        assert!(parse_certificate(format!("{envoy},{envoy}").as_bytes()).is_err());
    }

    #[test]
    fn an_invalid_forwarded_certificate_is_rejected() {
        for bad in ["%A-", "%", "bm90IGEgY2VydA==", ""] {
            assert!(parse_certificate(bad.as_bytes()).is_err(), "{bad}");
        }
    }
}
