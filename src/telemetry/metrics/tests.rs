//! Tests the metrics in each format, and checks that the documentation lists them.

use std::collections::BTreeMap;

use super::histogram::{COUNT, Histogram, HistogramView, LATENCY};
use super::*;
use crate::keystore::{KeystoreCallStats, RemoteKeystoreStats};

const ROUTES: [MeasuredRoute; 2] = [
    MeasuredRoute {
        path: "/v1/key/decrypt/",
        counted: true,
    },
    MeasuredRoute {
        path: "/v1/metrics",
        counted: false,
    },
];

/// Index in `ROUTES` of the route that the metrics of MinIO KES include.
const COUNTED_ROUTE: usize = 0;
/// Index in `ROUTES` of the route that they exclude.
const UNCOUNTED_ROUTE: usize = 1;

fn metrics() -> Metrics {
    Metrics::new(Uptime::start(), ROUTES.into_iter())
}

/// Returns metrics and statistics in which every family has a value.
pub(super) fn populated_metrics() -> (Metrics, NodeStats) {
    let metrics = metrics().with_span_counters(SpanCounters::default());
    metrics.set_max_counted_keys(1);
    for key in ["my-key", "another-key"] {
        metrics.key_used(key);
    }
    for status in [200, 404, 503] {
        metrics.request_started();
        metrics.request_ended(Some(status));
        metrics.record_response(COUNTED_ROUTE, status, Duration::from_micros(70));
    }
    metrics.record_response(UNCOUNTED_ROUTE, 200, Duration::from_secs(2));
    metrics.count_rejection(Rejection::Policy);
    metrics.record_handshake(HandshakeOutcome::Ok, Duration::from_millis(3));
    metrics.set_certificate_expiry(Some(1_900_000_000));
    let times = Histogram::new(&LATENCY);
    times.observe_time(Duration::from_millis(4));
    let cluster = ClusterStats {
        backups: Some(SnapshotStats {
            age: 60,
            interval: 3600,
            is_failing: false,
        }),
        backup_age: Some(30),
        is_backup_overdue: false,
        role: "leader",
        leader: Some("node1".to_owned()),
        term: 3,
        last_log_index: 90,
        applied_index: 89,
        voters: 3,
        learners: 0,
        contact_age: Some(Duration::from_millis(20)),
        lags: vec![("node \"2\"\\\n".to_owned(), 4)],
        elections: 2,
        leader_changes: 1,
        proposals_waiting: 0,
        proposals: [("decided", times.view()), ("failed", times.view())],
        batches: HistogramView::empty(&COUNT),
        has_root_keys: true,
        keys: 7,
        stores_keys: true,
        needed_memory_bytes: 300 << 20,
        memory_limit_bytes: Some(1 << 30),
        reads_left: Some(Duration::from_secs(200)),
        site_lags: vec![("west".to_owned(), 70)],
        storage: StorageStats {
            fsyncs: times.view(),
            snapshots: times.view(),
            snapshot_written: Some(1_700_000_000),
            snapshot_bytes: 1000,
            database_bytes: 2000,
            free_bytes: 3000,
            lacks_inodes: false,
            needed_bytes: 2500,
            low_bytes: 7500,
            slow_fsyncs: 0,
            pending_write_age: Duration::ZERO,
            is_nearly_full: false,
        },
        certificates: vec![("cluster_node", 1_800_000_000)],
    };
    let mut resources = ResourceStats::default();
    resources.add_certificate("client".to_owned(), 1, true);
    resources.add_folder("audit".to_owned(), 1, 2);
    let stats = NodeStats {
        resources,
        phase: Phase::Sealed,
        recent_crashes: 1,
        has_failed_reload: true,
        would_not_start: true,
        error_events: 3,
        login_mounts: vec![("jwt".to_owned(), true)],
        client_problems: vec![("removed_key", 1)],
        keystore: KeystoreStats {
            calls: vec![KeystoreCallStats {
                operation: "get",
                outcome: "ok",
                times: times.view(),
            }],
            endpoints: vec![("https://node1:7373".to_owned(), true)],
            remote: Some(RemoteKeystoreStats {
                hedges: 1,
                retries: 1,
                circuit_opened: 1,
            }),
            ..KeystoreStats::default()
        },
        audit_queue: 1,
        audit_file_queue: Some(1),
        cluster: Some(cluster),
    };
    (metrics, stats)
}

fn text(metrics: &Metrics, format: Format, stats: &NodeStats) -> String {
    metrics.snapshot(stats).render(format).expect("text")
}

fn has_line(text: &str, line: &str) -> bool {
    text.lines().any(|actual| actual == line)
}

#[test]
fn labelled_counters_appear_with_their_first_count() {
    let metrics = metrics();
    let stats = NodeStats::default();

    let before = text(&metrics, Format::Basic, &stats);
    assert!(!before.contains("kes_http_request_success{"), "{before}");
    assert!(has_line(
        &before,
        "kes_http_response_time_bucket{le=\"0.01\"} 0"
    ));

    for (status, time) in [
        (200, Duration::from_millis(20)),
        (404, Duration::from_secs(20)),
    ] {
        metrics.request_started();
        metrics.request_ended(Some(status));
        metrics.record_response(COUNTED_ROUTE, status, time);
    }
    metrics.record_response(UNCOUNTED_ROUTE, 200, Duration::from_millis(20));

    let stats = NodeStats {
        error_events: 3,
        ..stats
    };
    let after = text(&metrics, Format::Basic, &stats);
    for line in [
        "kes_http_request_active 0",
        "kes_http_request_success{code=\"200\"} 1",
        "kes_http_request_error{code=\"404\"} 1",
        "kes_http_response_time_bucket{le=\"0.05\"} 1",
        "kes_http_response_time_bucket{le=\"10\"} 1",
        "kes_http_response_time_bucket{le=\"+Inf\"} 2",
        "kes_http_response_time_count 2",
        "kes_log_error_events 3",
    ] {
        assert!(has_line(&after, line), "{line} in {after}");
    }
    let buckets = after.matches("kes_http_response_time_bucket").count();
    assert_eq!(buckets, RESPONSE_TIME_BUCKETS.len() + 1);
}

#[test]
fn routes_have_their_own_times() {
    let (metrics, stats) = populated_metrics();
    let text = text(&metrics, Format::Text, &stats);
    for line in [
        "kes_request_seconds_bucket{route=\"/v1/key/decrypt/\",code=\"2xx\",le=\"0.00005\"} 0",
        "kes_request_seconds_bucket{route=\"/v1/key/decrypt/\",code=\"2xx\",le=\"0.0001\"} 1",
        "kes_request_seconds_count{route=\"/v1/metrics\",code=\"2xx\"} 1",
        "kes_requests_total{code=\"5xx\"} 1",
        "kes_request_rejections_total{cause=\"policy\"} 1",
        "kes_request_rejections_total{cause=\"overload\"} 0",
        "kes_phase{phase=\"sealed\"} 1",
        "kes_phase{phase=\"no quorum\"} 0",
    ] {
        assert!(has_line(&text, line), "{line} in {text}");
    }
}

/// The type and the label names of a metric family.
#[derive(PartialEq, Debug)]
struct FamilyShape {
    kind: String,
    labels: Vec<String>,
}

/// Returns the label names in a line such as `name{a="1",b="2"} 7`. Omits `le`, which is the bound
/// of a histogram bucket.
fn label_names(line: &str) -> Vec<String> {
    let after_brace = line.split_once('{').map_or("", |(_, rest)| rest);
    let pairs = after_brace.rsplit_once('}').map_or("", |(pairs, _)| pairs);
    pairs
        .split("\",")
        .filter_map(|pair| pair.split_once('='))
        .map(|(name, _value)| name.to_owned())
        .filter(|name| name != "le")
        .collect()
}

/// Parses the Prometheus text format into the shape of each family, by name.
fn parse_families(text: &str) -> BTreeMap<String, FamilyShape> {
    let mut families = BTreeMap::new();
    let mut current = String::new();
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, kind) = rest.split_once(' ').expect("a type");
            name.clone_into(&mut current);
            let shape = FamilyShape {
                kind: kind.to_owned(),
                labels: Vec::new(),
            };
            let previous = families.insert(name.to_owned(), shape);
            assert!(previous.is_none(), "{name} twice");
        } else if !line.starts_with('#') {
            families.get_mut(&current).expect("a family").labels = label_names(line);
        }
    }
    families
}

/// The MinIO KES client rejects unknown families with several metrics.
#[test]
fn the_default_format_has_one_metric_per_family() {
    let (metrics, stats) = populated_metrics();
    let all = parse_families(&text(&metrics, Format::Text, &stats));
    let basic = parse_families(&text(&metrics, Format::Basic, &stats));
    for (name, FamilyShape { labels, .. }) in &all {
        let is_minio_kes_family = name.starts_with("kes_http_request_") && labels[..] == ["code"];
        assert_eq!(
            basic.contains_key(name),
            labels.is_empty() || is_minio_kes_family,
            "{name}"
        );
    }
    assert!(basic.contains_key("kes_storage_fsync_seconds"));
    assert!(all.contains_key("kes_request_seconds"));
}

/// The table in the documentation lists exactly the families that exist.
#[test]
fn the_documentation_has_every_family() {
    let (metrics, stats) = populated_metrics();
    let document = include_str!("../../docs/reference/metrics.md");
    let mut documented = BTreeMap::new();
    for row in document.lines().filter(|line| line.starts_with("| `kes_")) {
        // The first three columns are the name, the type and the labels.
        let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
        let name = cells[0].trim_matches('`').to_owned();
        let labels = cells[2]
            .split(',')
            .map(|label| label.trim().trim_matches('`'))
            .filter(|label| !label.is_empty())
            .map(str::to_owned);
        let shape = FamilyShape {
            kind: cells[1].to_owned(),
            labels: labels.collect(),
        };
        documented.insert(name, shape);
    }

    let exported = parse_families(&text(&metrics, Format::Text, &stats));
    for (name, family) in &exported {
        assert_eq!(documented.get(name), Some(family), "{name}");
    }
    for name in documented.keys() {
        assert!(exported.contains_key(name), "{name} does not exist");
    }
}

/// Dashboards query a series by name, regardless of the format that Prometheus scraped.
#[test]
fn text_and_openmetrics_have_the_same_series() {
    let (metrics, stats) = populated_metrics();
    let series = |format| {
        let text = text(&metrics, format, &stats);
        let mut series: Vec<String> = text
            .lines()
            .filter(|line| !line.starts_with('#'))
            .map(|line| line.rsplit_once(' ').expect("a value").0.to_owned())
            // The two formats spell the bounds of buckets differently.
            .filter(|name| !name.contains("le=\""))
            .collect();
        series.sort_unstable();
        series
    };
    assert_eq!(series(Format::Text), series(Format::OpenMetrics));
}
