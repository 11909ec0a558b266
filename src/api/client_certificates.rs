//! Remembers the latest verified certificate of each client, so that its expiry can be announced.

use std::collections::HashMap;
use std::sync::Arc;

use keswick_base::identity::Identity;
use keswick_crypto::tls::expiry::Expiry;
use keswick_wire::diagnosis::CertificateFacts;
use parking_lot::Mutex;

use crate::resources::certificate_facts;

/// Maximum number of remembered clients.
const CLIENTS_MAX: usize = 10_000;

/// Seconds for which a client without an open connection is reported. It covers daily jobs.
const RETENTION_SECONDS: i64 = 25 * 60 * 60;

/// The certificate with which each client has last connected.
#[derive(Default)]
pub struct ClientCertificates(Mutex<HashMap<Identity, Entry>>);

/// Token that each open connection of a client holds. Its reference count shows whether the client
/// is still connected.
pub(crate) type ConnectionToken = Arc<()>;

/// What is remembered about one client.
struct Entry {
    certificate: Presented,
    token: ConnectionToken,
}

impl Entry {
    /// Returns whether the client is connected, or has connected recently, at the Unix time `now`.
    fn is_active(&self, now: i64) -> bool {
        // This entry holds one reference, and each open connection holds another.
        let is_connected = Arc::strong_count(&self.token) > 1;
        is_connected || now - self.certificate.seen_at < RETENTION_SECONDS
    }
}

/// A certificate that a client has presented.
pub(crate) struct Presented {
    pub(crate) expiry: Expiry,
    /// Unix time at which the client has presented the certificate.
    pub(crate) seen_at: i64,
    /// Whether the client is a TLS proxy, which needs no rights.
    pub(crate) is_proxy: bool,
}

impl ClientCertificates {
    /// Records the certificate of a new connection, which must hold the result while it is open.
    pub(crate) fn record(&self, identity: &Identity, certificate: Presented) -> ConnectionToken {
        insert(&mut self.0.lock(), identity, certificate)
    }

    /// Records a certificate that a proxy has forwarded with a request. Does nothing if that would
    /// block.
    pub(crate) fn record_forwarded(&self, identity: &Identity, certificate: Presented) {
        if let Some(mut table) = self.0.try_lock() {
            insert(&mut table, identity, certificate);
        }
    }

    /// Returns the certificates whose renewal is due, or whose expiry is announced in advance, at
    /// the Unix time `now`, most urgent first. Drops the clients that have left or lost their
    /// rights.
    pub(crate) fn due(
        &self,
        now: i64,
        has_rights: impl Fn(&Identity) -> bool,
    ) -> Vec<CertificateFacts> {
        let mut table = self.0.lock();
        table.retain(|identity, entry| {
            entry.is_active(now) && (entry.certificate.is_proxy || has_rights(identity))
        });

        let mut due = table
            .iter()
            .map(|(identity, entry)| (identity, &entry.certificate.expiry))
            .filter(|(_, expiry)| expiry.is_due(now) || expiry.is_announced(now))
            .map(|(identity, expiry)| {
                certificate_facts(
                    CertificateFacts::CLIENT,
                    identity.as_str(),
                    expiry.clone(),
                    now,
                )
            })
            .collect::<Vec<_>>();

        // Put due renewals before mere announcements, and each group in the order of expiry.
        due.sort_by_key(|certificate| (!certificate.is_due, certificate.expires));
        due
    }
}

/// Stores the certificate of a client unless the table is full, and returns the client's token.
fn insert(
    table: &mut HashMap<Identity, Entry>,
    identity: &Identity,
    certificate: Presented,
) -> ConnectionToken {
    // Keep the existing token, which the client's other connections hold.
    let token = table
        .remove(identity)
        .map(|entry| entry.token)
        .unwrap_or_default();

    if table.len() < CLIENTS_MAX {
        table.insert(
            identity.clone(),
            Entry {
                certificate,
                token: Arc::clone(&token),
            },
        );
    }
    token
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use keswick_base::clock::Timestamp;
    use keswick_crypto::api_key::ApiKey;
    use keswick_crypto::tls::certificate::{CertificateRequest, self_signed};

    use super::*;

    #[test]
    fn a_client_is_reported_until_it_renews_leaves_or_loses_its_rights() {
        let clients = ClientCertificates::default();
        let key = ApiKey::generate().expect("a key");
        let start = Timestamp::now().seconds;

        // Connects on `day` with a certificate that is valid for `lifetime_days` from day 0.
        let connect = |lifetime_days: u64, day: i64| {
            let not_after = Duration::from_secs(lifetime_days * 86_400);
            let request = CertificateRequest {
                common_name: None,
                dns: &[],
                ips: &[],
                not_after,
                server_auth: false,
            };
            let expiry = Expiry::of_chain(&[self_signed(&key, &request).expect("a certificate")])
                .expect("an expiry");
            clients.record(
                &key.identity(),
                Presented {
                    expiry,
                    seen_at: start + day * 86_400,
                    is_proxy: false,
                },
            )
        };
        // Counts the certificates that are reported on `day`.
        let due = |day: i64| clients.due(start + day * 86_400, |_| true).len();

        // One connection stays open, and a later one closes. The renewal is due around day 90.
        let open_connection = connect(100, 0);
        connect(100, 1);
        assert_eq!([due(89), due(91)], [0, 1]);

        // The client disconnects.
        drop(open_connection);
        assert_eq!(due(91), 0);

        // A client that has connected the day before is still reported.
        connect(100, 92);
        assert_eq!(due(93), 1);

        // The client renews its certificate.
        connect(200, 93);
        assert_eq!(due(93), 0);

        // The client loses its rights.
        connect(100, 94);
        assert_eq!(clients.due(start + 94 * 86_400, |_| false), []);
    }
}
