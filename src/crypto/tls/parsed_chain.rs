//! The certificates of a client, which are parsed once for all questions about them.

use std::ops::RangeInclusive;

use keswick_base::identity::Identity;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;

use super::certificate::{is_parsed_ca, parse, validity_of};
use super::expiry::Expiry;

/// A chain that begins with the client's own certificate. `None` stands for a malformed one.
pub struct ParsedChain<'a>(Vec<Option<X509Certificate<'a>>>);

impl<'a> ParsedChain<'a> {
    /// Parses all certificates of `chain`.
    pub fn new(chain: &'a [CertificateDer<'_>]) -> Self {
        Self(chain.iter().map(|der| parse(der).ok()).collect())
    }

    /// Returns the identity of the client's certificate, or `None` if it is missing or malformed.
    pub fn identity(&self) -> Option<Identity> {
        Some(Identity::from_spki(self.first()?.public_key().raw))
    }

    /// Returns the validity period of the client's certificate in seconds since 1970.
    pub fn validity(&self) -> Option<RangeInclusive<i64>> {
        self.first().map(validity_of)
    }

    /// Returns for each certificate whether it is that of a CA. A malformed one is not.
    pub fn are_cas(&self) -> impl Iterator<Item = bool> {
        self.0.iter().map(|certificate| {
            certificate
                .as_ref()
                .is_some_and(|parsed| is_parsed_ca(parsed) == Ok(true))
        })
    }

    /// Returns the Unix time at which the next certificate expires, from `now` on. Returns `None`
    /// if all have expired.
    pub fn next_expiry(&self, now: i64) -> Option<i64> {
        let ends = self
            .0
            .iter()
            .flatten()
            .map(|parsed| *validity_of(parsed).end());
        ends.filter(|end| *end >= now).min()
    }

    /// Returns the certificate that is due first, or `None` if all are malformed.
    pub fn into_expiry(self) -> Option<Expiry> {
        Expiry::of_parsed_chain(self.0.into_iter().flatten().collect())
    }

    fn first(&self) -> Option<&X509Certificate<'a>> {
        self.0.first()?.as_ref()
    }
}
