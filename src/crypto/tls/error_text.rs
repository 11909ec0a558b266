//! Explains the errors of TLS connections.

use std::error::Error;
use std::io;

use keswick_base::clock::Timestamp;
use rustls::CertificateError;
use rustls::pki_types::UnixTime;

/// Formats a connection error. For a certificate that is expired or not yet valid, prints dates
/// instead of rustls's Unix seconds.
pub fn cause_text(error: &(dyn Error + 'static)) -> String {
    let date = |time: &UnixTime| {
        let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        Timestamp { seconds, nanos: 0 }.to_rfc3339()
    };

    let (problem, time) = match tls_error(error) {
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
            return "the server does not speak TLS; check the port, or begin the address of a plain \
                    HTTP service with http://"
                .to_owned();
        }
        _ => return error.to_string(),
    };

    let now = date(time);
    format!("invalid peer certificate: {problem} (local clock: {now})")
}

/// Returns whether `error` shows that a TLS setting is wrong. A certificate that is not valid yet
/// doesn't count, because the clock may not have been set.
pub fn is_tls_mismatch(error: &(dyn Error + 'static)) -> bool {
    use rustls::AlertDescription as Alert;
    match tls_error(error) {
        Some(rustls::Error::InvalidCertificate(problem)) => {
            !matches!(problem, CertificateError::NotValidYetContext { .. })
        }
        Some(rustls::Error::InvalidMessage(_) | rustls::Error::NoCertificatesPresented) => true,
        Some(rustls::Error::AlertReceived(alert)) => matches!(
            alert,
            Alert::BadCertificate
                | Alert::CertificateExpired
                | Alert::CertificateRequired
                | Alert::CertificateRevoked
                | Alert::CertificateUnknown
                | Alert::UnknownCA
                | Alert::UnsupportedCertificate
        ),
        _ => false,
    }
}

fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    // The TLS stream and the HTTP connector each wrap the error in an `io::Error`, whose `source`
    // skips it.
    let mut inner = error;
    while let Some(wrapped) = inner.downcast_ref().and_then(io::Error::get_ref) {
        inner = wrapped;
    }
    inner.downcast_ref()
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
        let unix_time = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let (early, late) = (unix_time(1_700_000_000), unix_time(1_700_003_600));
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
            assert_eq!(
                is_tls_mismatch(&error),
                !expected.contains("not valid before")
            );

            // Connections wrap the TLS error in an `io::Error`.
            assert_eq!(cause_text(&io::Error::other(error.clone())), expected);
            assert_eq!(
                cause_text(&io::Error::other(io::Error::other(error))),
                expected
            );
        }
    }
}
