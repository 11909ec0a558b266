//! Tests of filters and [gaps](crate::audit::search::continuity). Each test starts with the log
//! `a`, which has three files of three records: a header, a request and a seal. Record N has the
//! time N hours after 1970.
//!
//! | file      | records | request                                                |
//! |-----------|---------|--------------------------------------------------------|
//! | `OLDEST`  | 0 to 2  | decrypts with `k`; names no policy, as an old release  |
//! | `MIDDLE`  | 3 to 5  | policy `app` rewraps with `k2`, and the second key `k` |
//! | `CURRENT` | 6 to 8  | the admin writes a policy                              |
//!
//! The head file `a.head` has the number of the last record, so that a lost end is noticed. A
//! search reports the gaps in its period.

use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;

fn line(seq: i64, kind: &str, fields: &str) -> String {
    line_at(seq, seq, kind, fields)
}

fn line_at(hour: i64, seq: i64, kind: &str, fields: &str) -> String {
    let (previous, time) = ("0".repeat(64), time_text(hour * 3600));
    format!(
        r#"{{"seq":{seq},"prev":"{previous}","type":"{kind}","time":"{time}.000000000Z"{fields}}}"#
    ) + "\n"
}

/// Returns a file of three records, of which the second has `kind` and `fields`.
fn file(first: i64, kind: &str, fields: &str) -> String {
    line(first, "header", "") + &line(first + 1, kind, fields) + &line(first + 2, "seal", "")
}

/// Returns a file of three records, of which the second is an allowed request with `fields`.
fn request(first: i64, fields: &str) -> String {
    file(
        first,
        "request",
        &format!(r#","identity":"0123456789",{fields},"outcome":"allowed","status":200"#),
    )
}

const OLDEST: &str = "a.0000000000000000.zst";
const MIDDLE: &str = "a.0000000000000003";
const CURRENT: &str = "a";

/// The number of matches of a search, and its concatenated gaps and notes.
#[derive(Default, PartialEq, Debug)]
struct SearchResult {
    count: u64,
    gaps: String,
    notes: String,
}

struct Log(TempDir);

impl Log {
    fn new() -> Self {
        let log = Self(TempDir::new().expect("a directory"));
        let oldest = request(0, r#""path":"/v1/key/decrypt/k","key":"k""#);
        log.write(
            OLDEST,
            zstd::encode_all(oldest.as_bytes(), 1).expect("compressed"),
        );
        log.write(
            MIDDLE,
            request(
                3,
                r#""policy":"app","path":"/v1/key/rewrap/k2","key":"k2","other_key":"k""#,
            ),
        );
        log.write(
            CURRENT,
            request(6, r#""policy":"(admin)","path":"/v1/policy/write/app""#),
        );
        log.write("a.head", r#"{"seq":8}"#);
        log
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.0.path().join(name), content).expect("written");
    }

    fn search(&self, query: Value) -> SearchResult {
        let query = serde_json::from_value(query).expect("a query");
        let mut result = SearchResult::default();
        for log in logs_at(self.0.path()).expect("the logs") {
            search(&log, &query, |part| {
                result.count += part.counts.iter().map(|total| total.count).sum::<u64>();
                result.gaps += &part.gaps.concat();
                result.notes += &part.notes.concat();
                true
            });
        }
        result
    }
}

#[test]
fn each_filter_selects_its_records() {
    let log = Log::new();
    for (query, expected) in [
        (json!({}), 3),
        (json!({"key": "k"}), 2),
        (json!({"key": "k2"}), 1),
        (json!({"key": "k*", "operation": "decrypt"}), 1),
        (json!({"operation": "policy"}), 1),
        (json!({"outcome": "denied"}), 0),
        (json!({"key": "idle", "or_keys": ["k2"]}), 1),
        (json!({"key": "k", "or_keys": ["k2"]}), 2),
        (json!({"or_operations": ["policy", "decrypt"]}), 2),
        (json!({"outcome": "denied", "or_outcomes": ["allowed"]}), 3),
        (json!({"client": "01234567"}), 3),
        // `since` skips the request without a policy name, which would cause a gap.
        (json!({"client": "app", "since": 2 * 3600}), 1),
        (json!({"client": "admin", "since": 2 * 3600}), 1),
        (json!({"since": 4 * 3600, "until": 4 * 3600}), 1),
    ] {
        assert_eq!(
            log.search(query.clone()),
            SearchResult {
                count: expected,
                ..SearchResult::default()
            },
            "{query}"
        );
    }

    // Without `since`, the request without a policy name may be one of `app`, so it is a gap.
    assert!(
        log.search(json!({"client": "app"}))
            .gaps
            .contains("older release")
    );
}

#[test]
fn a_gap_is_reported_only_for_its_period() {
    let until_hour_1 = json!({"until": 3600});
    let since_hour_7 = json!({"since": 7 * 3600});

    // Each case has a file, its new content or `None` to delete it, a part of the expected gap, and
    // a query whose period is outside of that gap.
    for (name, content, expected, unaffected) in [
        // The gap is before hour 3.
        (OLDEST, None, "older files", &since_hour_7),
        // The gap is from hour 2 to 6.
        (MIDDLE, None, "records are missing", &since_hour_7),
        // The gap is after hour 5, in this case and the next.
        (CURRENT, None, "end of the log", &until_hour_1),
        (
            CURRENT,
            Some(line(6, "header", "")),
            "end of the log",
            &until_hour_1,
        ),
        // The gap is from hour 2 to 6.
        (MIDDLE, Some("text\n".to_owned()), "damaged", &until_hour_1),
        // A `recovered` line reports a crash. The gap is from hour 2 to 4.
        (
            MIDDLE,
            Some(file(3, "recovered", "")),
            "without a shutdown",
            &since_hour_7,
        ),
        // A `lost` line reports dropped records. The gap is just before hour 4.
        (
            MIDDLE,
            Some(file(3, "lost", r#","lost":2"#)),
            "2 requests",
            &until_hour_1,
        ),
    ] {
        let log = Log::new();
        match content {
            Some(content) => log.write(name, content),
            None => std::fs::remove_file(log.0.path().join(name)).expect("removed"),
        }

        assert!(log.search(json!({})).gaps.contains(expected), "{expected}");
        assert_eq!(log.search(unaffected.clone()).gaps, "", "{expected}");
    }
}

#[test]
fn a_rate_limit_a_file_with_two_names_and_an_unfinished_line_are_no_gaps() {
    let log = Log::new();

    // During its compression, a file exists with and without `.zst`.
    std::fs::copy(
        log.0.path().join(OLDEST),
        log.0.path().join(OLDEST.trim_end_matches(".zst")),
    )
    .expect("a copy");
    // The field `denied` counts the requests that have no record because of the rate limit.
    let rate_limited = file(6, "lost", r#","lost":0,"denied":5"#);
    let unfinished_line = r#"{"seq":9"#;
    log.write(CURRENT, rate_limited + unfinished_line);

    let SearchResult { count, gaps, notes } = log.search(json!({}));
    assert_eq!((count, &*gaps), (2, ""));
    assert!(notes.starts_with("5 requests"), "{notes}");
}

#[test]
fn each_item_of_a_batch_counts_with_its_own_outcome() {
    let log = Log::new();
    for failed in [0, 3, 500] {
        let fields = format!(r#""key":"b","items":"500","failed_items":"{failed}""#);
        log.write(CURRENT, request(6, &fields));

        let count = |outcome| log.search(json!({"key": "b", "outcome": outcome})).count;
        assert_eq!([count("allowed"), count("failed")], [500 - failed, failed]);
    }
}

/// The identity is `login:MOUNT:ROLE:SUBJECT`, here with the subject `ns:web2`. A prefix matches if
/// it ends with a whole mount or role, or with a colon.
#[test]
fn a_login_does_not_match_a_longer_one() {
    let activity = activity_of(&json!({"identity": "login:jwt:rgw:ns:web2"}));
    for wanted in [
        "login:jwt:rgw",
        "login:jwt:rgw:ns:",
        "login:jwt:rgw:ns:web2",
    ] {
        assert!(names_client(&activity, wanted), "{wanted}");
    }
    for wanted in ["login:jwt:rg", "login:jwt:rgw:ns", "login:jwt:rgw:ns:web"] {
        assert!(!names_client(&activity, wanted), "{wanted}");
    }
}

#[test]
fn a_start_with_a_wrong_clock_hides_no_record_and_is_a_gap() {
    let request =
        r#","identity":"0123456789","path":"/v1/status","outcome":"allowed","status":200"#;
    // The clock of the second file is far behind, or only slightly.
    for wrong_hour in [0, 11] {
        let log = Log::new();
        // Each file has its name, its first sequence number, and the times of its three records.
        for (name, first, hours) in [
            (OLDEST, 0, [10, 20, 20]),
            (MIDDLE, 3, [wrong_hour, wrong_hour, 22]),
            (CURRENT, 6, [30, 30, 30]),
        ] {
            let text = line_at(hours[0], first, "header", r#","reason":"started""#)
                + &line_at(hours[1], first + 1, "request", request)
                + &line_at(hours[2], first + 2, "seal", "");
            match name {
                OLDEST => log.write(
                    name,
                    zstd::encode_all(text.as_bytes(), 1).expect("compressed"),
                ),
                _ => log.write(name, text),
            }
        }

        // The requests of the hours 20 and 30 are found. The clock was wrong between the hours 20
        // and 22, which is the gap.
        let SearchResult { count, gaps, .. } = log.search(json!({"since": 15 * 3600}));
        assert_eq!(count, 2);
        assert!(gaps.contains("clock was set back"), "{gaps}");

        // A period that begins within the gap reports it, and a later period doesn't.
        assert!(
            log.search(json!({"since": 21 * 3600}))
                .gaps
                .contains("clock")
        );
        assert_eq!(log.search(json!({"since": 23 * 3600})).gaps, "");
    }
}
