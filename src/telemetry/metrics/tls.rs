//! Metrics of client connections and TLS handshakes.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use super::histogram::{Histogram, LATENCY};
use super::prometheus_model::MetricFamilyBuilder;

/// Outcome of a TLS handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HandshakeOutcome {
    /// The handshake succeeded.
    Ok,
    /// The client presented no certificate.
    NoCertificate,
    /// The client's certificate was rejected.
    BadCertificate,
    /// The client sent an alert, usually because it rejected the server's certificate.
    Alert,
    /// The client doesn't speak TLS, or has no version or cipher suite in common with the server.
    Protocol,
    /// The client disconnected.
    Disconnected,
    /// The handshake timed out.
    TimedOut,
}

/// Label of each outcome. The order is that of the enum, whose value serves as the index.
const HANDSHAKES: [(HandshakeOutcome, &str); 7] = [
    (HandshakeOutcome::Ok, "ok"),
    (HandshakeOutcome::NoCertificate, "no_certificate"),
    (HandshakeOutcome::BadCertificate, "bad_certificate"),
    (HandshakeOutcome::Alert, "alert"),
    (HandshakeOutcome::Protocol, "protocol"),
    (HandshakeOutcome::Disconnected, "disconnected"),
    (HandshakeOutcome::TimedOut, "timed_out"),
];

/// Sentinel for an unknown expiry time.
const NO_TIME: i64 = i64::MIN;

/// Connection and handshake metrics of a node.
pub(super) struct TlsMetrics {
    handshakes: [AtomicU64; HANDSHAKES.len()],
    times: Histogram,
    open: AtomicI64,
    expiry: AtomicI64,
}

impl TlsMetrics {
    pub(super) fn new() -> Self {
        Self {
            handshakes: std::array::from_fn(|_| AtomicU64::new(0)),
            times: Histogram::new(&LATENCY),
            open: AtomicI64::new(0),
            expiry: AtomicI64::new(NO_TIME),
        }
    }

    pub(super) fn record_handshake(&self, outcome: HandshakeOutcome, time: Duration) {
        self.handshakes[outcome as usize].fetch_add(1, Ordering::Relaxed);
        if outcome == HandshakeOutcome::Ok {
            self.times.observe_time(time);
        }
    }

    pub(super) fn connection_opened(&self) {
        self.open.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn connection_closed(&self) {
        self.open.fetch_sub(1, Ordering::Relaxed);
    }

    pub(super) fn connections(&self) -> i64 {
        self.open.load(Ordering::Relaxed)
    }

    pub(super) fn set_expiry(&self, seconds: Option<i64>) {
        let seconds = seconds.unwrap_or(NO_TIME);
        self.expiry.store(seconds, Ordering::Relaxed);
    }

    pub(super) fn expiry(&self) -> Option<i64> {
        let expiry = self.expiry.load(Ordering::Relaxed);
        (expiry != NO_TIME).then_some(expiry)
    }

    /// Adds the TLS metrics. `others` are the names and expiry times of the node's other
    /// certificates.
    pub(super) fn add_to(&self, families: &mut MetricFamilyBuilder, others: &[(&str, i64)]) {
        families.gauge(
            "kes_connections_open",
            "Number of open client connections, including handshakes.",
            self.open.load(Ordering::Relaxed) as f64,
        );

        families.counters(
            "kes_tls_handshakes_total",
            "Number of TLS handshakes with clients, by result.",
            |family| {
                for ((_, result), count) in HANDSHAKES.iter().zip(&self.handshakes) {
                    let count = count.load(Ordering::Relaxed);
                    family.add(&[("result", result)], count as f64);
                }
            },
        );
        families.histogram(
            "kes_tls_handshake_seconds",
            "Duration of successful TLS handshakes.",
            &self.times.view(),
        );

        families.gauges(
            "kes_tls_certificate_expiry_timestamp_seconds",
            "When a certificate that this node depends on expires, in seconds since 1970.",
            |family| {
                let server_expiry = self.expiry().map(|expiry| ("server", expiry));
                for (certificate, expiry) in server_expiry.iter().chain(others) {
                    family.add(&[("certificate", certificate)], *expiry as f64);
                }
            },
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_handshake_table_is_in_enum_order() {
        for (index, (handshake, _)) in HANDSHAKES.iter().enumerate() {
            assert_eq!(*handshake as usize, index);
        }
    }
}
