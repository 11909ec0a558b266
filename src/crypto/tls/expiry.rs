//! Decides which of several certificates expires next, and from when an operator should be warned.
//!
//! There are two levels of warning:
//!
//! * A certificate is *due for replacement* in the last tenth of its lifetime, but no earlier than
//!   30 days before it expires (90 days for a CA). Programs that renew certificates act earlier
//!   than that, so a due certificate needs an operator.
//! * The expiry of a long-lived certificate is also announced by an *early notice* 90 days ahead.

use std::cmp::Reverse;
use std::path::Path;

use keswick_base::text::printable::truncate;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;

use super::certificate::parse;
use super::pem;

const DAY: i64 = 24 * 60 * 60;

/// Maximum length of a certificate's subject in a message.
pub const SUBJECT_BYTES_MAX: usize = 128;

/// Maximum number of certificates in a file with the operator's own CAs. A file with more counts as
/// a bundle of public CAs. It causes no warning, because some of those are always about to expire.
const OWN_AUTHORITIES_MAX: usize = 20;

/// A certificate with at most this lifetime, in seconds, is never due. A program must renew such a
/// certificate, because no operator could react to a warning in time.
const SHORT_LIFETIME_MAX: i64 = DAY + 2 * 60 * 60;

/// Shortest lifetime of a certificate whose expiry is announced early. Its renewal is so rare that
/// the operator has to learn the steps.
const LONG_LIFETIME_MIN: i64 = 2 * 365 * DAY;

/// How many seconds ahead the expiry of a long-lived certificate is announced.
const ANNOUNCEMENT: i64 = 90 * DAY;

/// The issuer of a server's certificate is due at least this many seconds before it expires.
const ISSUER_NOTICE_MIN: i64 = 14 * DAY;

/// Value of `Expiry::due_from` for a certificate that is never due.
const NEVER: i64 = i64::MAX;

/// The expiry of a certificate, and the time from which to warn about it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Expiry {
    /// Subject of the certificate, possibly truncated.
    pub subject: String,
    /// Unix time at which the certificate expires.
    pub at: i64,
    /// Unix time from which the certificate should be replaced, or [`NEVER`].
    due_from: i64,
    has_long_lifetime: bool,
}

impl Expiry {
    fn of(certificate: &X509Certificate<'_>) -> Self {
        let at = not_after(certificate);
        let lifetime = at - certificate.validity().not_before.timestamp();
        // Replacing an authority takes longer, because all its users are involved.
        let notice_max = if certificate.is_ca() {
            90 * DAY
        } else {
            30 * DAY
        };
        let due_from = if lifetime <= SHORT_LIFETIME_MAX {
            NEVER
        } else {
            at - (lifetime / 10).min(notice_max)
        };

        Self {
            subject: truncate(&certificate.subject().to_string(), SUBJECT_BYTES_MAX).to_owned(),
            at,
            due_from,
            has_long_lifetime: lifetime >= LONG_LIFETIME_MIN,
        }
    }

    /// Returns whether the certificate should be replaced at the Unix time `now`.
    pub fn is_due(&self, now: i64) -> bool {
        now >= self.due_from
    }

    /// Returns whether an early notice is due at the Unix time `now`: the certificate has a
    /// lifetime of at least two years, and at most 90 days left.
    pub fn is_announced(&self, now: i64) -> bool {
        self.has_long_lifetime && now >= self.at - ANNOUNCEMENT
    }

    /// Returns the certificate of `chain` that is due first, or `None` if none can be parsed.
    pub fn of_chain(chain: &[CertificateDer<'_>]) -> Option<Self> {
        Self::of_parsed_chain(parse_all(chain))
    }

    pub(super) fn of_parsed_chain(chain: Vec<X509Certificate<'_>>) -> Option<Self> {
        first_due(latest_of_each_key(chain))
    }

    /// Returns the issuer in a server's `chain` that is due first, or `None` without issuers. A
    /// trusted certificate in `authorities` also counts if it has issued a certificate of the
    /// chain.
    pub fn of_issuers(
        chain: &[CertificateDer<'_>],
        authorities: &[CertificateDer<'_>],
    ) -> Option<Self> {
        let chain = parse_all(chain);
        let mut issuers = parse_all(authorities);
        let (leaf, intermediates) = chain.split_first()?;

        issuers.retain(|authority| {
            // A self-signed server certificate may be among the trusted ones.
            let is_leaf_itself = authority.subject() == leaf.subject();
            let has_issued_part_of_chain = chain
                .iter()
                .any(|certificate| certificate.issuer() == authority.subject());
            has_issued_part_of_chain && !is_leaf_itself
        });
        issuers.extend_from_slice(intermediates);

        first_due(latest_of_each_key(issuers).into_iter().map(|issuer| Self {
            due_from: issuer.due_from.min(issuer.at - ISSUER_NOTICE_MIN),
            ..issuer
        }))
    }

    /// Returns the `trusted` certificate that is due first, or `None` for a public bundle.
    /// Certificates that have expired at `now` count only if no other is left, because they often
    /// remain in a file after their replacement.
    pub fn of_authorities(trusted: &[CertificateDer<'_>], now: i64) -> Option<Self> {
        if trusted.len() > OWN_AUTHORITIES_MAX {
            return None;
        }

        let (valid, expired): (Vec<_>, Vec<_>) = latest_of_each_key(parse_all(trusted))
            .into_iter()
            .partition(|expiry| expiry.at >= now);
        first_due(valid).or_else(|| expired.into_iter().max_by_key(|expiry| expiry.at))
    }
}

fn not_after(certificate: &X509Certificate<'_>) -> i64 {
    certificate.validity().not_after.timestamp()
}

fn parse_all<'a>(certificates: &'a [CertificateDer<'_>]) -> Vec<X509Certificate<'a>> {
    certificates
        .iter()
        .filter_map(|der| parse(der).ok())
        .collect()
}

/// Returns the latest expiry for each public key, so that a renewed certificate replaces the old.
fn latest_of_each_key(mut certificates: Vec<X509Certificate<'_>>) -> Vec<Expiry> {
    // Sort the latest certificate of each key first, because `dedup_by_key` keeps the first.
    certificates.sort_by_key(|certificate| {
        (
            certificate.tbs_certificate.subject_pki.raw,
            Reverse(not_after(certificate)),
        )
    });
    certificates.dedup_by_key(|certificate| certificate.tbs_certificate.subject_pki.raw);
    certificates.iter().map(Expiry::of).collect()
}

fn first_due(expiries: impl IntoIterator<Item = Expiry>) -> Option<Expiry> {
    expiries
        .into_iter()
        .min_by_key(|expiry| (expiry.due_from, expiry.at))
}

/// Returns the certificates in a file, or in the files of a directory. Stops as soon as there are
/// enough to recognize a public bundle. Blocks.
pub fn certificates_at(path: &Path) -> Vec<CertificateDer<'static>> {
    pem::files_at(path)
        .flat_map(|(_, content)| pem::certificates(&content).unwrap_or_default())
        .take(OWN_AUTHORITIES_MAX + 1)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use rcgen::{BasicConstraints, IsCa};

    use super::*;
    use crate::api_key::ApiKey;
    use crate::tls::certificate::{CertificateRequest, parameters};
    use crate::tls::certificate_key::CertificateKey;

    /// Returns a certificate that is valid for the first `days` of 1970.
    fn certificate_of(key: &ApiKey, days: u64, is_ca: bool) -> CertificateDer<'static> {
        let request = CertificateRequest {
            common_name: None,
            dns: &[],
            ips: &[],
            not_after: Duration::ZERO,
            server_auth: false,
        };
        let key = CertificateKey::from(key);
        let mut params = parameters(&key, &request).expect("parameters");
        params.not_before = SystemTime::UNIX_EPOCH.into();
        params.not_after = (SystemTime::UNIX_EPOCH + Duration::from_secs(days * 86_400)).into();
        if is_ca {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        params
            .self_signed(&key)
            .expect("a certificate")
            .der()
            .clone()
    }

    fn certificate(days: u64, is_ca: bool) -> CertificateDer<'static> {
        certificate_of(&ApiKey::generate().expect("a key"), days, is_ca)
    }

    fn first_due_day(expiry: Option<Expiry>) -> Option<i64> {
        let expiry = expiry?;
        (0..5000).find(|day| expiry.is_due(day * DAY))
    }

    #[test]
    fn the_notice_depends_on_the_lifetime() {
        for (days, is_ca, due) in [
            (1, false, None),
            (30, false, Some(27)),
            (3650, false, Some(3620)),
            (3650, true, Some(3560)),
        ] {
            assert_eq!(
                first_due_day(Expiry::of_chain(&[certificate(days, is_ca)])),
                due
            );
        }
        assert_eq!(
            first_due_day(Expiry::of_chain(&[
                certificate(1, false),
                certificate(100, true)
            ])),
            Some(90)
        );
    }

    #[test]
    fn only_a_certificate_of_several_years_is_announced() {
        for (days, announced) in [(398, None), (825, Some(735)), (3650, Some(3560))] {
            let expiry = Expiry::of_chain(&[certificate(days, false)]).expect("an expiry");
            let first = (0..5000).find(|day| expiry.is_announced(day * DAY));
            assert_eq!(first, announced);
        }
    }

    #[test]
    fn only_the_issuers_of_a_server_count() {
        let (chain, unrelated) = (
            [certificate(5, false), certificate(20, true)],
            [certificate(2, true)],
        );
        // The issuer in the chain is due 14 days before it expires.
        assert_eq!(
            first_due_day(Expiry::of_issuers(&chain, &unrelated)),
            Some(20 - 14)
        );
        // A self-signed server certificate has no issuer, even if it is trusted.
        assert_eq!(Expiry::of_issuers(&chain[..1], &chain[..1]), None);
    }

    #[test]
    fn renewed_expired_and_public_authorities_cause_no_warning() {
        let key = ApiKey::generate().expect("a key");
        let trusted = [
            certificate_of(&key, 10, true),
            certificate(100, true),
            certificate_of(&key, 200, true),
        ];
        for (today, expiry_day) in [
            // The certificate that expires on day 10 was renewed.
            (0, 100),
            // An expired certificate is ignored while another one is valid.
            (101, 200),
            // If all have expired, the last one counts.
            (201, 200),
        ] {
            assert_eq!(
                Expiry::of_authorities(&trusted, today * DAY).map(|expiry| expiry.at),
                Some(expiry_day * DAY)
            );
        }

        let public_bundle = vec![certificate(10, true); OWN_AUTHORITIES_MAX + 1];
        assert_eq!(Expiry::of_authorities(&public_bundle, 0), None);
    }
}
