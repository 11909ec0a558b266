//! Warns operators if the server certificate expires soon, has expired or is not valid yet.

use std::ops::RangeInclusive;

use keswick_base::clock::Timestamp;
use keswick_telemetry::metrics::Metrics;

const DAY: i64 = 24 * 3600;

/// Number of days before expiry at which the daily warnings start.
const WARNING_DAYS: i64 = 7;

/// Remembers the last warning about the certificate's validity, to avoid repeating it.
#[derive(Default)]
pub(super) struct ExpiryWarningTracker {
    /// State of the certificate at the last warning, or `None` if the last check found no problem.
    last_warning: Option<CertificateState>,
}

/// Where the current time is in a certificate's validity period. Each state is logged only once.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CertificateState {
    NotYetValid,
    /// Number of whole days until the certificate expires. It is negative after the expiry.
    DaysLeft(i64),
}

/// A log message about the certificate's validity.
#[derive(PartialEq, Eq, Debug)]
enum Notice {
    ExpiresSoon(String),
    /// The certificate has expired or is not valid yet, so clients reject the server.
    NotValid(String),
}

impl ExpiryWarningTracker {
    /// Updates the certificate expiry metric and logs a warning if one is due. `valid` is the
    /// certificate's validity period in Unix time, if known.
    pub(super) fn check_expiry(&mut self, valid: Option<&RangeInclusive<i64>>, metrics: &Metrics) {
        metrics.set_certificate_expiry(valid.map(|valid| *valid.end()));

        let now = Timestamp::now().seconds;
        match valid.and_then(|valid| notice(valid, now, &mut self.last_warning)) {
            Some(Notice::ExpiresSoon(text)) => tracing::warn!("{text}"),
            Some(Notice::NotValid(text)) => tracing::error!("{text}"),
            None => {}
        }
    }
}

/// Returns the warning for a certificate that is about to expire or is not currently valid. Returns
/// `None` if no warning is needed.
pub fn warning(valid: &RangeInclusive<i64>) -> Option<String> {
    let (Notice::ExpiresSoon(text) | Notice::NotValid(text)) =
        notice(valid, Timestamp::now().seconds, &mut None)?;
    Some(text)
}

/// Returns the message that is due at the Unix time `now`, and updates `last_warning`. Returns
/// `None` if no message is needed, or if one was already logged for the same state.
fn notice(
    valid: &RangeInclusive<i64>,
    now: i64,
    last_warning: &mut Option<CertificateState>,
) -> Option<Notice> {
    let state = if now < *valid.start() {
        CertificateState::NotYetValid
    } else {
        CertificateState::DaysLeft(valid.end().saturating_sub(now).div_euclid(DAY))
    };

    if matches!(state, CertificateState::DaysLeft(days) if days >= WARNING_DAYS) {
        *last_warning = None;
        return None;
    }
    if *last_warning == Some(state) {
        return None;
    }
    *last_warning = Some(state);

    let text_of = |seconds| Timestamp { seconds, nanos: 0 }.to_rfc3339();
    let CertificateState::DaysLeft(days) = state else {
        let start = text_of(*valid.start());
        let now = text_of(now);
        let text = format!(
            "the certificate in 'tls.cert' is not valid before {start}; clients reject this server \
             until then (local clock: {now})"
        );
        return Some(Notice::NotValid(text));
    };

    let time = text_of(*valid.end());
    let when = match days {
        2.. => format!("in {days} days"),
        1 => "in one day".to_owned(),
        0 => "within a day".to_owned(),
        _ => {
            let text = format!(
                "the certificate in 'tls.cert' expired at {time}; clients reject this server until \
                 the certificate is replaced"
            );
            return Some(Notice::NotValid(text));
        }
    };

    let text =
        format!("the certificate in 'tls.cert' expires at {time}, {when}; replace the certificate");
    Some(Notice::ExpiresSoon(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_is_logged_daily_during_the_last_week() {
        const END: i64 = 1_798_009_059;
        let mut last_warning = None;
        let valid = END - 400 * DAY..=END;
        let mut check_at = |left: i64| notice(&valid, END - left, &mut last_warning);
        let soon = |when: &str| {
            let text = format!(
                "the certificate in 'tls.cert' expires at 2026-12-23T06:57:39Z, {when}; replace \
                 the certificate"
            );
            Some(Notice::ExpiresSoon(text))
        };

        assert_eq!(check_at(400 * DAY), None);
        assert_eq!(check_at(7 * DAY), None);
        assert_eq!(check_at(7 * DAY - 1), soon("in 6 days"));
        assert_eq!(check_at(7 * DAY - 900), None);
        assert_eq!(check_at(DAY + 1), soon("in one day"));
        assert_eq!(check_at(DAY - 1), soon("within a day"));
        assert!(
            matches!(check_at(-1), Some(Notice::NotValid(text)) if text.contains("expired at 2026"))
        );
        assert_eq!(check_at(-900), None);

        // The certificate was replaced, and the new one also approaches its expiry.
        assert_eq!(check_at(30 * DAY), None);
        assert_eq!(check_at(DAY - 1), soon("within a day"));
    }

    #[test]
    fn a_certificate_that_is_not_valid_yet_is_logged_once() {
        const START: i64 = 1_798_009_059;
        let mut last_warning = None;
        let valid = START..=START + 30 * DAY;
        let text = "the certificate in 'tls.cert' is not valid before 2026-12-23T06:57:39Z; \
                    clients reject this server until then (local clock: 2026-12-23T06:57:38Z)";
        let expected = Some(Notice::NotValid(text.to_owned()));
        assert_eq!(notice(&valid, START - 1, &mut last_warning), expected);
        assert_eq!(notice(&valid, START - 1, &mut last_warning), None);
        assert_eq!(notice(&valid, START, &mut last_warning), None);
    }
}
