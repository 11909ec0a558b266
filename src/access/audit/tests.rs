//! Tests of the audit log: written logs pass verification, and tampering is detected and
//! classified.
//!
//! A `seal` line has a signature that covers all lines before it. Sequence numbers (`seq`) start at
//! 0, and line numbers at 1.

use std::borrow::Cow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use keswick_base::clock::Timestamp;
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_base::testing::disk_reads::{disk_reads, folder_on_disk};
use keswick_base::testing::polling;
use keswick_base::trace::RequestTrace;
use keswick_telemetry::audit::AuditMetrics;
use keswick_telemetry::metrics::Metrics;
use keswick_telemetry::process::Uptime;
use proptest::prelude::*;
use tempfile::TempDir;

use super::audit_log::AuditLog;
use super::error::{AuditLogError, AuditLogUnwritable};
use super::file::archive::RotatedFileArchiver;
use super::file::check::check;
use super::file::head::head_path;
use super::file::key::KeyFile;
use super::file::log_file::LogFile;
use super::format::chain::Chain;
use super::format::line::{self, TimestampFormatter};
use super::record::{RequestOutcome, RequestRecord, ResponseDelivery};
use super::settings::{AuditLogSettings, FileSettings, Mode, SyncPolicy};
use super::test_recorder::audit_log_settings;
use super::verify::{Options, Problem, Report, VerificationFailure, verify};
use super::writer;

/// Name for a log file that a test moves away. It begins like the name of a rotated file, so that
/// [`TestLog::files`] still includes the file.
const MOVED_BUT_LISTED: &str = "audit.jsonl.0-moved";

pub(super) fn record(number: usize) -> RequestRecord<'static> {
    RequestRecord {
        time: Timestamp {
            seconds: 1_764_068_700,
            nanos: 5,
        },
        identity: Cow::Borrowed("3ecf"),
        policy: None,
        method: Cow::Borrowed("PUT"),
        path: format!("/v1/key/decrypt/key-{number}").into(),
        key_at: Some("/v1/key/decrypt/".len()),
        details: Vec::new(),
        outcome: RequestOutcome::Allowed,
        status: 200,
        answer: ResponseDelivery::Sent,
        latency: Duration::from_micros(77),
        remote: Some([192, 0, 2, 7].into()),
        trace: RequestTrace::begin(None),
    }
}

/// Appends the audit log line for the test request `number`.
fn request(chain: &mut Chain, out: &mut Vec<u8>, number: usize) {
    let record = record(number);
    let mut text = Vec::new();
    line::request(
        &mut text,
        &record,
        b"\"node1\"",
        &mut TimestampFormatter::default(),
    );
    chain.request(out, &text, record.answer);
}

/// An audit log in its own temporary directory.
pub(super) struct TestLog {
    dir: TempDir,
    settings: FileSettings,
}

impl TestLog {
    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let settings = audit_log_settings(dir.path(), Mode::Required).file;
        Self { dir, settings }
    }

    pub(super) fn open(&self) -> LogFile {
        let (_, key) = KeyFile::open(&self.key(), self.path()).expect("a key");
        let archive = RotatedFileArchiver::new(&self.settings);
        LogFile::open(self.settings.clone(), key, "node1", archive).expect("a log")
    }

    pub(super) fn audit_log_settings(&self, mode: Mode) -> AuditLogSettings {
        AuditLogSettings {
            previous_chain: None,
            was_written_before: false,
            file: self.settings.clone(),
            ..audit_log_settings(self.dir.path(), mode)
        }
    }

    fn path(&self) -> &Path {
        &self.settings.path
    }

    fn key(&self) -> PathBuf {
        self.dir.path().join("key")
    }

    pub(super) fn text(&self) -> Vec<u8> {
        std::fs::read(self.path()).expect("the log")
    }

    pub(super) fn put(&self, text: &[u8]) {
        std::fs::write(self.path(), text).expect("written");
    }

    pub(super) fn head(&self) -> Vec<u8> {
        std::fs::read(head_path(self.path())).expect("the head")
    }

    pub(super) fn put_head(&self, text: &[u8]) {
        std::fs::write(head_path(self.path()), text).expect("written");
    }

    fn lines(&self) -> Vec<Vec<u8>> {
        let text = self.text();
        text.split_inclusive(|byte| *byte == b'\n')
            .map(<[u8]>::to_vec)
            .collect()
    }

    /// Returns all files of the log, oldest first.
    fn files(&self) -> Vec<PathBuf> {
        let mut files: Vec<PathBuf> = std::fs::read_dir(self.dir.path())
            .expect("a directory")
            .map(|entry| entry.expect("an entry").path())
            .filter(|path| {
                let name = path
                    .file_name()
                    .expect("a name")
                    .to_string_lossy()
                    .into_owned();
                // A rotated file has a zero-padded number. The suffix `new` marks a temporary file.
                name.strip_prefix("audit.jsonl.")
                    .is_some_and(|rest| rest.starts_with('0') && !rest.ends_with("new"))
            })
            .collect();
        files.sort();
        files.extend(self.path().exists().then(|| self.path().to_owned()));
        files
    }

    pub(super) fn verify(&self) -> Report {
        verify_files(self.files())
    }

    fn finding(&self) -> VerificationFailure {
        self.verify().finding.expect("a verification failure")
    }
}

fn verify_files(files: Vec<PathBuf>) -> Report {
    verify(&Options {
        files,
        public_key: None,
        head: None,
        without_head: false,
    })
}

/// Writes batches of three requests each, with a `seal` line after every second batch.
pub(super) fn write(log: &mut LogFile, batches: std::ops::Range<usize>) {
    for batch in batches {
        log.write(|chain, out| {
            for number in 0..3 {
                request(chain, out, batch * 3 + number);
            }
        })
        .expect("written");
        if batch % 2 == 1 {
            log.sync().expect("sealed");
        }
    }
}

/// Returns a closed log: a header, 24 requests, 4 `seal` lines and a `close` line.
fn closed_log() -> TestLog {
    closed_log_with_batches(8)
}

/// Returns a closed log with `batches` batches of three requests, and a `seal` line after every
/// second batch.
fn closed_log_with_batches(batches: usize) -> TestLog {
    let log = TestLog::new();
    let mut file = log.open();
    write(&mut file, 0..batches);
    file.close().expect("closed");
    log
}

fn number_of(line: &[u8]) -> u64 {
    let value: serde_json::Value = serde_json::from_slice(line).expect("JSON");
    value["seq"].as_u64().expect("a number")
}

#[test]
fn a_written_log_passes_verification() {
    let report = closed_log().verify();
    assert_eq!(report.finding, None);
    assert_eq!((report.lines, report.requests), (30, 24));
    assert_eq!((report.first, report.last), (Some(0), Some(29)));
    assert_eq!(report.notes, [""; 0]);
}

#[test]
fn a_bit_flip_in_any_byte_is_detected() {
    // Use a short log, because it is verified once per byte. It still has lines before and after a
    // `seal` line.
    let log = closed_log_with_batches(3);
    let text = log.text();
    // Flip one bit in each byte.
    for at in 0..text.len() {
        let mut changed = text.clone();
        changed[at] ^= 1 << (at % 8);
        log.put(&changed);
        let line = 1 + text[..at].iter().filter(|byte| **byte == b'\n').count();
        let finding = log.verify().finding;
        let Some(finding) = finding else {
            panic!("byte {at} of line {line}");
        };
        let line = u64::try_from(line).expect("a line");
        // A changed newline merges two lines, and the finding names the first one.
        assert_eq!(finding.line, line, "byte {at}: {finding:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn any_modification_is_detected(at in any::<prop::sample::Index>(), new in any::<u8>()) {
        let log = closed_log();
        let mut text = log.text();
        let at = at.index(text.len());
        prop_assume!(text[at] != new);
        text[at] = new;
        log.put(&text);
        prop_assert!(log.verify().finding.is_some(), "byte {} as {}", at, new);
    }
}

#[test]
fn dropped_lines_are_reported() {
    let log = closed_log();
    let lines = log.lines();
    for from in 1..lines.len() - 1 {
        for count in 1..(lines.len() - from).min(5) {
            let mut rest = lines.clone();
            rest.drain(from..from + count);
            log.put(&rest.concat());
            let finding = log.finding();
            let seq = u64::try_from(from).expect("a number");
            assert_eq!(finding.seq, Some(seq), "{from} {count}: {finding:?}");

            // Line numbers start at 1, so the first dropped line had the number `seq + 1`.
            let last_remaining_line = seq;
            let line_after_hole = seq + 1;
            let is_end_dropped = from + count == lines.len();
            let expected = if is_end_dropped {
                (Problem::CutOff, last_remaining_line)
            } else {
                (Problem::Dropped, line_after_hole)
            };
            assert_eq!((finding.problem, finding.line), expected, "{from} {count}");
        }
    }
}

#[test]
fn swapped_lines_are_reported() {
    let log = closed_log();
    let lines = log.lines();
    for first in 1..lines.len() {
        for second in first + 1..lines.len() {
            let mut swapped = lines.clone();
            swapped.swap(first, second);
            log.put(&swapped.concat());
            let finding = log.finding();
            assert_eq!(finding.problem, Problem::Reordered, "{first} {second}");
            assert_eq!(finding.seq, Some(number_of(&lines[first])));
        }
    }
    let mut repeated = lines.clone();
    repeated.insert(9, lines[7].clone());
    log.put(&repeated.concat());
    let finding = log.finding();
    assert_eq!((finding.problem, finding.line), (Problem::Reordered, 10));
}

#[test]
fn truncation_is_reported() {
    let log = closed_log();
    let text = log.text();
    let lines = log.lines();
    for kept in 1..lines.len() {
        log.put(&lines[..kept].concat());
        let finding = log.finding();
        assert_eq!(finding.problem, Problem::CutOff, "{kept}");
        assert_eq!(finding.seq, u64::try_from(kept).ok());
    }
    for bytes in [0, 1, 100, text.len() / 2, text.len() - 1] {
        log.put(&text[..bytes]);
        assert_eq!(log.finding().problem, Problem::CutOff, "{bytes} bytes");
    }
    // Without a head file, truncation can't be ruled out, so verification must fail.
    log.put(&lines[..5].concat());
    std::fs::remove_file(head_path(log.path())).expect("removed");
    assert_eq!(log.finding().problem, Problem::CutOff);
}

#[test]
fn spliced_lines_are_reported() {
    let (log, other) = (closed_log(), closed_log());
    let (lines, other_lines) = (log.lines(), other.lines());
    for at in 1..lines.len() {
        let spliced = [&lines[..at], &other_lines[at..]].concat();
        log.put(&spliced.concat());
        let finding = log.finding();
        assert_eq!(finding.problem, Problem::Spliced, "{at}: {finding:?}");
        assert_eq!(finding.line, u64::try_from(at + 1).expect("a line"));
    }
    // Verify together with a complete file from another node.
    let report = verify_files(vec![other.path().to_owned(), log.path().to_owned()]);
    let problem = report.finding.expect("a finding").problem;
    assert_eq!(problem, Problem::OtherKey);
}

#[test]
fn verification_fails_with_a_different_public_key() {
    let (log, other) = (closed_log(), closed_log());
    let report = other.verify();
    let public_key = super::verify::parse_public_key(&report.public_key);
    assert!(public_key.is_some());
    let report = verify(&Options {
        files: vec![log.path().to_owned()],
        public_key,
        head: None,
        without_head: false,
    });
    assert_eq!(
        report.finding.expect("a finding").problem,
        Problem::OtherKey
    );
}

#[test]
fn a_killed_node_is_not_reported_as_tampering() {
    let log = TestLog::new();
    let mut file = log.open();
    write(&mut file, 0..3);
    drop(file);
    // Simulate a kill during a write, which leaves an incomplete last line.
    let mut text = log.text();
    text.truncate(text.len() - 17);
    log.put(&text);
    let before = log.verify();
    assert_eq!(
        before.finding, None,
        "the incomplete line comes after the last seal"
    );

    let mut file = log.open();
    write(&mut file, 3..4);
    file.close().expect("closed");
    let report = log.verify();
    assert_eq!(report.finding, None);
    let has_note = report.notes.iter().any(|note| note.contains("killed"));
    assert!(has_note, "{:?}", report.notes);
    // Each batch has three requests, and the kill has destroyed the last of the first nine.
    let (before_kill, after_restart) = (8, 3);
    assert_eq!(report.requests, before_kill + after_restart);
}

#[test]
fn a_log_truncated_while_the_node_was_down_keeps_failing_verification() {
    let log = closed_log();
    let lines = log.lines();
    log.put(&lines[..10].concat());
    let mut file = log.open();
    write(&mut file, 8..10);
    file.close().expect("closed");
    let finding = log.finding();
    assert_eq!((finding.problem, finding.seq), (Problem::CutOff, Some(10)));
    assert_eq!(
        log.files().len(),
        1,
        "the chain must continue in the same file"
    );
}

#[test]
fn a_head_file_removed_while_the_node_was_down_is_reported() {
    let log = TestLog::new();
    let mut file = log.open();
    write(&mut file, 0..4);
    drop(file);
    std::fs::remove_file(head_path(log.path())).expect("removed");
    let mut file = log.open();
    write(&mut file, 4..6);
    file.close().expect("closed");
    assert_eq!(log.finding().problem, Problem::CutOff);
}

#[test]
fn a_log_modified_while_the_node_was_down_is_rotated_and_reported() {
    let log = TestLog::new();
    let mut file = log.open();
    write(&mut file, 0..4);
    drop(file);
    let mut lines = log.lines();
    lines.remove(4);
    log.put(&lines.concat());
    let mut file = log.open();
    write(&mut file, 4..6);
    file.close().expect("closed");
    assert_eq!(log.files().len(), 2);
    let finding = log.finding();
    assert_eq!((finding.problem, finding.seq), (Problem::Dropped, Some(4)));
}

#[test]
fn rotated_files_form_one_chain() {
    let mut log = TestLog::new();
    log.settings.rotate_bytes = 3000;
    let mut file = log.open();
    write(&mut file, 0..12);
    file.close().expect("closed");
    drop(file);
    let mut file = log.open();
    write(&mut file, 12..14);
    drop(file);
    let files = log.files();
    assert!(files.len() >= 4, "{files:?}");
    let report = log.verify();
    assert_eq!((report.finding, report.requests), (None, 42));

    let mut wrong = files.clone();
    wrong.remove(1);
    let finding = verify_files(wrong).finding.expect("a finding");
    assert_eq!((finding.problem, finding.line), (Problem::Dropped, 1));
    assert_eq!(finding.file, files[2]);
    let mut wrong = files.clone();
    wrong.swap(1, 2);
    let finding = verify_files(wrong).finding.expect("a finding");
    assert_eq!(finding.problem, Problem::Dropped);
    // Without the first file, the rest verifies, and a note says that the beginning is missing.
    let report = verify_files(files[1..].to_vec());
    assert_eq!(report.finding, None);
    assert!(
        report
            .notes
            .iter()
            .any(|note| note.contains("begins before"))
    );
}

#[test]
fn older_files_are_compressed_and_the_oldest_removed() {
    let mut log = TestLog::new();
    log.settings.rotate_bytes = 3000;
    log.settings.keep_files = 3;
    log.settings.compress = true;
    let mut file = log.open();

    let is_cleaned_up = |log: &TestLog| {
        let files = log.files();
        let is_compressed = |path: &PathBuf| path.extension().is_some_and(|end| end == "zst");
        files.len() == 4 && files.iter().filter(|path| is_compressed(path)).count() == 3
    };

    // Write in small steps: writing outpaces compression, and a file that is rotated during a
    // cleanup is not compressed until the next cleanup.
    let wait_for_cleanup = |log: &TestLog| {
        let began = Instant::now();
        while began.elapsed() < Duration::from_millis(100) && !is_cleaned_up(log) {
            polling::pause_thread();
        }
        is_cleaned_up(log)
    };

    let mut batch = 0;
    while !wait_for_cleanup(&log) {
        write(&mut file, batch..batch + 1);
        batch += 1;
        assert!(batch < 1_000, "{:?}", log.files());
    }
    file.sync().expect("sealed");

    let report = log.verify();
    assert_eq!(report.finding, None);
    assert!(report.requests >= 9, "{report:?}");
}

#[test]
fn a_new_file_is_started_if_the_log_is_moved_or_removed() {
    let log = TestLog::new();
    let mut file = log.open();
    write(&mut file, 0..2);
    let moved = log.dir.path().join(MOVED_BUT_LISTED);
    std::fs::rename(log.path(), &moved).expect("moved");
    write(&mut file, 2..4);
    let report = log.verify();
    assert_eq!((report.finding, report.requests), (None, 12));

    // Truncate the file in place, as a cleanup tool would.
    log.put(b"");
    write(&mut file, 4..6);
    let finding = log.finding();
    assert_eq!(finding.problem, Problem::CutOff, "{finding:?}");
    let last = vec![log.path().to_owned()];
    assert_eq!(verify_files(last.clone()).finding, None);

    std::fs::remove_file(log.path()).expect("removed");
    write(&mut file, 6..8);
    let report = verify_files(last);
    assert_eq!((report.finding, report.requests), (None, 6));
}

#[test]
fn a_moved_file_that_reappears_is_rotated() {
    let log = TestLog::new();
    let mut file = log.open();
    write(&mut file, 0..2);
    let moved = log.dir.path().join("moved");
    std::fs::rename(log.path(), &moved).expect("moved");
    // Block the creation of a new file, as a mount that hides the log would.
    std::fs::create_dir(log.path()).expect("in the way");
    let result = file.write(|chain, out| request(chain, out, 6));
    assert!(result.is_err());
    std::fs::remove_dir(log.path()).expect("out of the way");
    std::fs::rename(&moved, log.path()).expect("back");
    write(&mut file, 2..4);
    let report = log.verify();
    assert_eq!((report.finding, report.requests), (None, 12));
}

#[test]
fn an_unrelated_file_is_not_modified() {
    let log = TestLog::new();
    let mut file = log.open();
    write(&mut file, 0..2);
    std::fs::rename(log.path(), log.dir.path().join("moved")).expect("moved");
    log.put(b"precious\n");
    let result = file.write(|chain, out| request(chain, out, 0));
    assert!(result.is_err());
    assert_eq!(log.text(), b"precious\n");
    std::fs::remove_file(log.path()).expect("removed");
    write(&mut file, 2..4);
    assert_eq!(log.verify().finding, None);
}

/// Returns the metrics of a node and its audit metrics.
pub(super) fn audit_metrics() -> (Metrics, Arc<AuditMetrics>) {
    let metrics = Metrics::new(Uptime::start(), std::iter::empty());
    let log_metrics = metrics.enable_audit_metrics();
    (metrics, log_metrics)
}

/// Starts the writer thread for `log`, and returns it with the metrics.
fn start_writer(log: &TestLog, mode: Mode) -> (AuditLog, Metrics) {
    let (metrics, log_metrics) = audit_metrics();
    let settings = log.audit_log_settings(mode);
    let exit_guard = ActorExitGuard::new("audit log", |_| {});
    (
        writer::start(settings, |_| None, log_metrics, exit_guard).expect("started"),
        metrics,
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn records_of_many_threads_are_each_written_once() {
    let log = TestLog::new();
    let (audit_log, _metrics) = start_writer(&log, Mode::Required);

    let mut tasks = tokio::task::JoinSet::new();
    for number in 0..500 {
        let audit_log = audit_log.clone();
        tasks.spawn(async move {
            let record = record(number);
            let written = match number % 3 {
                0 => audit_log.submit_success(&record),
                1 => audit_log.submit_change(&record),
                _ => {
                    audit_log.submit(&record);
                    None
                }
            };
            match written {
                Some(written) => written.done().await,
                None => Ok(()),
            }
        });
    }
    assert!(tasks.join_all().await.iter().all(Result::is_ok));
    audit_log.close(Duration::from_secs(10)).await;

    let report = log.verify();
    assert_eq!((report.finding, report.requests), (None, 500));
    for number in 0..500 {
        let key = format!("\"key\":\"key-{number}\"");
        let text = String::from_utf8(log.text()).expect("UTF-8");
        assert_eq!(text.matches(&key).count(), 1, "{key}");
    }
}

/// Submits the record of a change and waits until it is written.
pub(super) async fn write_one(
    audit_log: &AuditLog,
    number: usize,
) -> Result<(), AuditLogUnwritable> {
    audit_log
        .submit_change(&record(number))
        .expect("a pending write")
        .done()
        .await
}

/// While a directory blocks the log's path, requests are rejected. Their records stay buffered and
/// are written later.
#[tokio::test]
async fn an_unwritable_log_rejects_requests_until_it_recovers() {
    let log = TestLog::new();
    let (audit_log, _metrics) = start_writer(&log, Mode::Required);
    write_one(&audit_log, 0).await.expect("written");

    let moved_path = log.dir.path().join(MOVED_BUT_LISTED);
    std::fs::rename(log.path(), &moved_path).expect("moved");
    std::fs::create_dir(log.path()).expect("in the way");
    assert!(write_one(&audit_log, 1).await.is_err(), "not written");
    let refuses = || audit_log.check(Instant::now()).is_err();
    assert!(refuses(), "refused before anything is done");

    std::fs::remove_dir(log.path()).expect("out of the way");
    while refuses() {
        polling::pause().await;
    }
    write_one(&audit_log, 2).await.expect("written");
    audit_log.close(Duration::from_secs(10)).await;

    let report = log.verify();
    assert_eq!((report.finding, report.requests), (None, 3));
    let text = String::from_utf8(log.text()).expect("UTF-8");
    let withheld = text
        .lines()
        .find(|line| line.contains("key-1"))
        .expect("kept");
    assert!(withheld.contains("\"answer\":\"withheld\""), "{withheld}");
    assert!(report.notes.iter().any(|note| note.contains("refused")));
}

/// Without a rate limit, any client that can create a certificate could push all other records out.
#[tokio::test]
async fn records_of_unknown_clients_are_rate_limited_and_counted() {
    let log = TestLog::new();
    let (audit_log, _metrics) = start_writer(&log, Mode::Required);
    for number in 0..3000 {
        if audit_log.should_record_unknown_client(RequestOutcome::Denied) {
            audit_log.submit(&record(number));
        }
    }
    write_one(&audit_log, 3000).await.expect("written");
    audit_log.close(Duration::from_secs(10)).await;
    let report = log.verify();
    assert_eq!(report.finding, None);
    // The rate limit allows a burst of 1000 records, plus a few more if the test runs slowly.
    assert!((1001..2500).contains(&report.requests), "{report:?}");

    // The `denied` fields count the requests that got no record.
    let text = String::from_utf8(log.text()).expect("UTF-8");
    let unrecorded_counts = text.lines().map(|line| {
        let record: serde_json::Value = serde_json::from_str(line).expect("JSON");
        record["denied"].as_u64().unwrap_or(0)
    });
    assert_eq!(unrecorded_counts.sum::<u64>() + report.requests, 3001);
    let is_logged = |note: &String| note.contains("clients that no policy knows");
    assert!(report.notes.iter().any(is_logged), "{:?}", report.notes);
}

/// A cleanup job may mistake the key for an old log file.
#[tokio::test]
async fn a_key_that_is_removed_is_written_again() {
    let log = TestLog::new();
    let (audit_log, _metrics) = start_writer(&log, Mode::Required);
    write_one(&audit_log, 0).await.expect("written");
    let key = std::fs::read(log.key()).expect("a key");

    // The next seal restores the key file.
    std::fs::remove_file(log.key()).expect("removed");
    write_one(&audit_log, 1).await.expect("written");
    while !log.key().exists() {
        polling::pause().await;
    }

    // Closing the log restores it too.
    std::fs::remove_file(log.key()).expect("removed");
    audit_log.close(Duration::from_secs(10)).await;
    assert!(std::fs::read(log.key()).expect("a key") == key);

    // The restored key continues the log, which gets a batch of three more requests.
    let mut file = log.open();
    write(&mut file, 1..2);
    file.close().expect("closed");
    let report = log.verify();
    assert_eq!((report.finding, report.requests), (None, 2 + 3));
}

#[test]
fn check_reports_startup_errors_without_modifying_files() {
    let log = TestLog::new();
    let settings = log.audit_log_settings(Mode::Required);
    check(&settings).expect("a new log");
    assert!(!log.key().exists() && !log.path().exists());
    let mut file = log.open();
    write(&mut file, 0..1);
    let text = log.text();
    check(&settings).expect("a log in use");
    assert!(log.text() == text);
    log.put(b"precious\n");
    let error = check(&settings).expect_err("another file");
    assert!(matches!(error, AuditLogError::NotALog(_)), "{error}");
    std::fs::remove_file(log.key()).expect("removed");
    let error = check(&settings).expect_err("no key");
    assert!(matches!(error, AuditLogError::NoKey { .. }), "{error}");
}

#[test]
fn no_new_key_is_created_for_an_existing_log() {
    let log = closed_log();
    std::fs::remove_file(log.key()).expect("removed");
    let open_error = || {
        KeyFile::open(&log.key(), log.path())
            .map(|_| ())
            .expect_err("refused")
            .to_string()
    };
    let (key, path) = (log.key(), log.path().display());
    let key = key.display();
    let expected = format!(
        "audit: {key} is missing, and {path} was signed with it; restore the key from a copy, or \
         move {path} and {path}.head away to start a new chain"
    );
    assert_eq!(open_error(), expected);
    std::fs::remove_file(log.path()).expect("removed");
    assert_eq!(open_error(), expected, "the head remains");
    assert!(!log.key().exists());
    std::fs::remove_file(head_path(log.path())).expect("removed");
    // An empty file doesn't count as an existing log.
    log.put(b"");
    assert!(KeyFile::open(&log.key(), log.path()).is_ok());
}

/// After a failed write, the page cache has records that the disk lacks.
#[test]
#[ignore = "needs a target directory on a disk whose reads the kernel counts"]
fn startup_compares_the_page_cache_with_the_disk() {
    let dir = folder_on_disk();
    let settings = FileSettings {
        sync: SyncPolicy::Always,
        ..audit_log_settings(dir.path(), Mode::Required).file
    };
    let log = TestLog { dir, settings };
    write(&mut log.open(), 0..40);
    let length = u64::try_from(log.text().len()).expect("a length");
    let before = disk_reads();
    log.open();
    let read = disk_reads() - before;
    assert!(read >= length, "read {read} bytes of {length}");
}

#[test]
fn a_new_chain_keeps_the_rotated_files_of_the_former_chain() {
    let log = TestLog::new();
    let mut rotated = Vec::new();
    for _chain in 0..2 {
        let mut file = log.open();
        write(&mut file, 0..1);
        file.close().expect("closed");
        rotated.push(log.text());
        // A start rotates the closed file.
        let mut file = log.open();
        write(&mut file, 1..2);
        file.close().expect("closed");
        std::fs::remove_file(log.path()).expect("removed");
        std::fs::remove_file(head_path(log.path())).expect("removed");
    }
    let read = |path: PathBuf| std::fs::read(path).expect("a file");
    assert_eq!(
        log.files().into_iter().map(read).collect::<Vec<_>>(),
        rotated
    );
}
