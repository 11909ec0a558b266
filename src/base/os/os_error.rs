//! Formats file and connection errors in the style that operators know from MinIO KES.

use std::error::Error;
use std::io;
use std::path::Path;

use rustls::CertificateError;
use rustls_pki_types::UnixTime;

use crate::clock::Timestamp;

/// Formats an error like `open keys/x: permission denied`: the operation, the path, and the system's message without
/// the error number.
pub fn describe(operation: &str, path: &Path, error: &io::Error) -> String {
    format!("{operation} {}: {}", path.display(), reason(error))
}

/// Returns the system's message for `error`, starting in lowercase and without the error number.
pub fn reason(error: &io::Error) -> String {
    strip_error_number(&cause_text(error))
}

/// Lowercases the first letter of `text` and cuts it off at ` (os error N)`.
pub fn strip_error_number(text: &str) -> String {
    let text = match text.find(" (os error ") {
        Some(end) => &text[..end],
        None => text,
    };
    let mut chars = text.chars();
    match chars.next() {
        Some(first) => first.to_lowercase().chain(chars).collect(),
        None => String::new(),
    }
}

/// Returns the root cause of `error`, or `None` if it has no source. With HTTP clients, the outer errors only say that
/// a request to some address failed.
pub fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    std::iter::successors(error.source(), |cause| (*cause).source()).last()
}

/// Formats a connection error. For a certificate that is expired or not yet valid, prints dates instead of rustls's
/// Unix seconds.
pub fn cause_text(error: &(dyn Error + 'static)) -> String {
    // The TLS stream and the HTTP connector each wrap the error in an `io::Error`, whose `source` skips it.
    let mut inner = error;
    while let Some(wrapped) = inner.downcast_ref().and_then(io::Error::get_ref) {
        inner = wrapped;
    }
    let tls: Option<&rustls::Error> = inner.downcast_ref();
    let date = |time: &UnixTime| {
        let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        Timestamp { seconds, nanos: 0 }.to_rfc3339()
    };
    let (problem, time) = match tls {
        Some(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext {
            time,
            not_after,
        })) => (format!("expired at {}", date(not_after)), time),
        Some(rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext {
            time,
            not_before,
        })) => (format!("not valid before {}", date(not_before)), time),
        Some(rustls::Error::InvalidCertificate(CertificateError::Other(cause))) => {
            return format!("invalid peer certificate: {cause}");
        }
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => {
            return "the server does not speak TLS; check the port, or begin the address of a plain HTTP service with http://".to_owned();
        }
        _ => return error.to_string(),
    };
    let now = date(time);
    format!("invalid peer certificate: {problem} (local clock: {now})")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_server_without_tls_is_named() {
        let error = rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType);
        assert!(cause_text(&io::Error::other(error)).contains("http://"));
    }

    #[test]
    fn certificate_validity_errors_show_dates() {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let (early, late) = (at(1_700_000_000), at(1_700_003_600));
        let expired = CertificateError::ExpiredContext {
            time: late,
            not_after: early,
        };
        let not_valid_yet = CertificateError::NotValidYetContext {
            time: early,
            not_before: late,
        };
        for (certificate, expected) in [
            (
                expired,
                "expired at 2023-11-14T22:13:20Z (local clock: 2023-11-14T23:13:20Z)",
            ),
            (
                not_valid_yet,
                "not valid before 2023-11-14T23:13:20Z (local clock: 2023-11-14T22:13:20Z)",
            ),
            (CertificateError::UnknownIssuer, "UnknownIssuer"),
        ] {
            let error = rustls::Error::InvalidCertificate(certificate);
            let expected = format!("invalid peer certificate: {expected}");
            assert_eq!(cause_text(&error), expected);
            // Connections wrap the TLS error in an `io::Error`.
            assert_eq!(reason(&io::Error::other(error.clone())), expected);
            assert_eq!(reason(&io::Error::other(io::Error::other(error))), expected);
        }
    }

    #[test]
    fn the_root_cause_is_the_innermost_source() {
        let inner = io::Error::other("refused");
        assert!(root_cause(&inner).is_none());
        let outer = io::Error::other(WrappingError(inner));
        let cause = root_cause(&outer).map(ToString::to_string);
        assert_eq!(cause.as_deref(), Some("refused"));
    }

    /// An error that wraps another error.
    #[derive(Debug, thiserror::Error)]
    #[error("a request failed")]
    struct WrappingError(#[source] io::Error);

    #[test]
    fn texts_are_lower_case_and_without_numbers() {
        let error = std::fs::File::open("/nowhere/at/all").expect_err("no such file");
        assert_eq!(
            describe("open", Path::new("nofile"), &error),
            "open nofile: no such file or directory"
        );
    }
}
