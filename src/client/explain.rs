//! Formats network errors with Go's wording, which operators and scripts expect.

use std::error::Error as StdError;
use std::io;

use keswick_base::clock::Timestamp;
use keswick_crypto::tls::system_roots;
use keswick_http_client::http_proxy;
use keswick_resolver::{LookupError, Resolver};
use reqwest::Method;
use rustls::{AlertDescription, CertificateError, InvalidMessage};

use crate::endpoint::Endpoint;
use crate::error::ClientError;

/// Converts a failed HTTP request's error to a `ClientError`.
pub(crate) async fn to_client_error(
    method: &Method,
    endpoint: &Endpoint,
    path: &str,
    error: &reqwest::Error,
) -> ClientError {
    let method = go_method(method);
    let url = format!("{}{path}", endpoint.text);
    let proxy = error
        .url()
        .filter(|_| error.is_connect())
        .map(http_proxy::error_prefix)
        .unwrap_or_default();
    let connection_error = |cause: String| ClientError::Connection {
        method: method.clone(),
        url: url.clone(),
        cause: format!("{proxy}{cause}"),
        is_timeout: error.is_timeout(),
        is_unsent: error.is_connect(),
        is_refused: io_error(error).is_some_and(|io| io.kind() == io::ErrorKind::ConnectionRefused),
        is_result_unknown: false,
    };

    if let Some(tls) = tls_error(error) {
        return match tls {
            rustls::Error::AlertReceived(alert) => {
                connection_error(format!("remote error: tls: {}", alert_text(*alert)))
            }
            other => ClientError::Tls {
                method,
                url,
                cause: tls_text(other, &endpoint.host),
                has_unknown_issuer: *other
                    == rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer),
                is_outside_validity: is_outside_validity(other),
            },
        };
    }
    if let Some(alert) = chain(error).find_map(|error| alert_of(&error.to_string())) {
        return connection_error(format!("remote error: tls: {}", alert_text(alert)));
    }

    if error.is_connect() {
        let cause = dial_text(endpoint, error).await;
        return connection_error(Resolver::system().explain(&endpoint.dialed_host, cause));
    }

    if error.is_timeout() {
        let awaiting = "(Client.Timeout exceeded while awaiting headers)";
        return connection_error(format!("context deadline exceeded {awaiting}"));
    }

    connection_error(match io_error(error) {
        Some(io) if is_eof(io) => "EOF".to_owned(),
        Some(io) => format!(
            "read tcp {}: read: {}",
            endpoint.resolved_address_text().await,
            io_text(io)
        ),
        None if has_message(error, "connection closed before message completed") => {
            "EOF".to_owned()
        }
        // In TLS 1.3 a client learns only after its handshake that it was rejected, and HTTP/2 may
        // drop that alert.
        None if root_cause_text(error) == "connection closed" => {
            "connection closed; if the server has rejected the client's certificate, its log has \
             the reason"
                .to_owned()
        }
        None => root_cause_text(error),
    })
}

/// Describes why no connection to `endpoint` was established.
async fn dial_text(endpoint: &Endpoint, error: &reqwest::Error) -> String {
    if chain(error).any(<dyn StdError>::is::<LookupError>) {
        return format!("dial tcp: lookup {}: no such host", endpoint.dialed_host);
    }

    let address = endpoint.resolved_address_text().await;
    match (error.is_timeout(), io_error(error)) {
        (true, _) => format!("dial tcp {address}: i/o timeout"),
        (false, Some(io)) if is_eof(io) => "EOF".to_owned(),
        (false, Some(io)) => format!("dial tcp {address}: connect: {}", io_text(io)),
        (false, None) => format!("dial tcp {address}: {}", root_cause_text(error)),
    }
}

/// Capitalizes an HTTP method as in Go's error messages, such as `Get`.
pub(crate) fn go_method(method: &Method) -> String {
    let (first, rest) = method.as_str().split_at(1);
    format!("{first}{}", rest.to_ascii_lowercase())
}

/// Iterates over `error` and its causes, outermost first, including errors wrapped in an
/// `io::Error`.
fn chain(error: &reqwest::Error) -> impl Iterator<Item = &(dyn StdError + 'static)> {
    let outermost: &(dyn StdError + 'static) = error;
    std::iter::successors(Some(outermost), |error| cause_of(*error))
}

fn cause_of<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a (dyn StdError + 'static)> {
    let wrapped = error
        .downcast_ref::<io::Error>()
        .and_then(io::Error::get_ref);
    match wrapped {
        Some(wrapped) => Some(wrapped),
        None => error.source(),
    }
}

fn tls_error(error: &reqwest::Error) -> Option<&rustls::Error> {
    chain(error).find_map(|error| error.downcast_ref())
}

fn io_error(error: &reqwest::Error) -> Option<&io::Error> {
    chain(error).filter_map(|error| error.downcast_ref()).last()
}

fn has_message(error: &reqwest::Error, message: &str) -> bool {
    chain(error).any(|error| error.to_string().starts_with(message))
}

fn root_cause_text(error: &reqwest::Error) -> String {
    chain(error)
        .last()
        .map(ToString::to_string)
        .unwrap_or_default()
}

fn is_eof(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::UnexpectedEof
}

fn io_text(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        io::ErrorKind::ConnectionReset => "connection reset by peer".to_owned(),
        io::ErrorKind::ConnectionAborted => "software caused connection abort".to_owned(),
        io::ErrorKind::HostUnreachable => "no route to host".to_owned(),
        io::ErrorKind::NetworkUnreachable => "network is unreachable".to_owned(),
        io::ErrorKind::BrokenPipe => "broken pipe".to_owned(),
        io::ErrorKind::TimedOut => "connection timed out".to_owned(),
        _ => error.to_string(),
    }
}

/// Extracts the TLS alert from an error message. With HTTP/2, only the message of a TLS error is
/// available.
fn alert_of(text: &str) -> Option<AlertDescription> {
    let name = text.strip_prefix("received fatal alert: ")?;
    (0..=u8::MAX)
        .map(AlertDescription::from)
        .find(|alert| format!("{alert:?}") == name)
}

fn alert_text(alert: AlertDescription) -> String {
    let text = match alert {
        AlertDescription::CertificateRequired => "certificate required",
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::InternalError => "internal error",
        AlertDescription::NoApplicationProtocol => "no application protocol",
        other => return format!("alert {other:?}"),
    };
    text.to_owned()
}

fn is_outside_validity(error: &rustls::Error) -> bool {
    matches!(
        error,
        rustls::Error::InvalidCertificate(
            CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. }
        )
    )
}

fn tls_text(error: &rustls::Error, host: &str) -> String {
    match error {
        rustls::Error::InvalidCertificate(reason) => {
            format!(
                "failed to verify certificate: x509: {}",
                certificate_text(reason, host)
            )
        }
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "first record does not look like a TLS handshake".to_owned()
        }
        other => other.to_string(),
    }
}

/// Describes why the certificate of a server was rejected.
fn certificate_text(error: &CertificateError, host: &str) -> String {
    const VALIDITY_ERROR_PREFIX: &str = "certificate has expired or is not yet valid: current time";
    let time = |time: &rustls::pki_types::UnixTime| {
        let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        Timestamp { seconds, nanos: 0 }.to_rfc3339()
    };

    match error {
        CertificateError::UnknownIssuer => {
            const TEXT: &str = "certificate signed by unknown authority";
            match system_roots::file_error() {
                Some(cause) => format!("{TEXT}: {cause}"),
                None => TEXT.to_owned(),
            }
        }
        CertificateError::Expired | CertificateError::NotValidYet => {
            "certificate has expired or is not yet valid".to_owned()
        }
        CertificateError::ExpiredContext {
            time: now,
            not_after,
        } => {
            format!(
                "{VALIDITY_ERROR_PREFIX} {} is after {}",
                time(now),
                time(not_after)
            )
        }
        CertificateError::NotValidYetContext {
            time: now,
            not_before,
        } => {
            format!(
                "{VALIDITY_ERROR_PREFIX} {} is before {}",
                time(now),
                time(not_before)
            )
        }
        CertificateError::NotValidForName => format!("certificate is not valid for {host}"),
        CertificateError::NotValidForNameContext { presented, .. } => {
            name_mismatch_text(presented, host)
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "certificate specifies an incompatible key usage".to_owned()
        }
        CertificateError::Other(cause) => cause.to_string(),
        other => other.to_string(),
    }
}

/// Describes a host name mismatch. `presented` lists the certificate's names as rustls prints them:
/// `DnsName("a")`, `IpAddress(192.0.2.1)`.
fn name_mismatch_text(presented: &[String], host: &str) -> String {
    let names = |kind: &str| -> Vec<&str> {
        presented
            .iter()
            .filter_map(|name| name.strip_prefix(kind)?.strip_suffix(')'))
            .map(|name| name.trim_matches('"'))
            .collect()
    };
    let is_ip = host.parse::<std::net::IpAddr>().is_ok();
    let valid_for = if is_ip {
        names("IpAddress(")
    } else {
        names("DnsName(")
    };

    match (is_ip, valid_for.is_empty()) {
        (true, true) => {
            format!("cannot validate certificate for {host} because it doesn't contain any IP SANs")
        }
        (false, true) => {
            format!("certificate is not valid for any names, but wanted to match {host}")
        }
        (_, false) => format!(
            "certificate is valid for {}, not {host}",
            valid_for.join(", ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::pki_types::UnixTime;

    use super::*;

    #[test]
    fn certificate_errors_match_go() {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let expired = CertificateError::ExpiredContext {
            time: at(1_700_000_001),
            not_after: at(1_700_000_000),
        };
        assert_eq!(
            certificate_text(&expired, "h"),
            "certificate has expired or is not yet valid: current time 2023-11-14T22:13:21Z is \
             after 2023-11-14T22:13:20Z"
        );
        let issuer = CertificateError::UnknownIssuer;
        assert_eq!(
            certificate_text(&issuer, "h"),
            "certificate signed by unknown authority"
        );
    }

    #[test]
    fn a_name_mismatch_lists_the_names_of_the_certificate() {
        let presented = ["DnsName(\"a\")".to_owned(), "DnsName(\"b\")".to_owned()];
        assert_eq!(
            name_mismatch_text(&presented, "c"),
            "certificate is valid for a, b, not c"
        );
        assert_eq!(
            name_mismatch_text(&presented, "192.0.2.1"),
            "cannot validate certificate for 192.0.2.1 because it doesn't contain any IP SANs"
        );
        assert_eq!(
            name_mismatch_text(&[], "c"),
            "certificate is not valid for any names, but wanted to match c"
        );
        let presented = ["IpAddress(192.0.2.1)".to_owned()];
        assert_eq!(
            name_mismatch_text(&presented, "192.0.2.2"),
            "certificate is valid for 192.0.2.1, not 192.0.2.2"
        );
    }

    #[test]
    fn methods_and_alerts_are_spelled_as_go_does() {
        assert_eq!(go_method(&Method::GET), "Get");
        assert_eq!(go_method(&Method::DELETE), "Delete");
        assert_eq!(
            alert_text(AlertDescription::CertificateRequired),
            "certificate required"
        );
        assert_eq!(
            alert_text(AlertDescription::DecryptError),
            "alert DecryptError"
        );
        let received = rustls::Error::AlertReceived(AlertDescription::UnknownCA);
        let alert = alert_of(&received.to_string());
        assert_eq!(alert, Some(AlertDescription::UnknownCA));
        assert_eq!(alert_of("connection closed"), None);
    }
}
