//! The thread that writes the audit log. Each batch consists of the records that arrived while the
//! previous batch was written.
//!
//! Between batches, the thread appends a signed `seal` line, which covers all lines before it
//! through the hash chain. It then updates the head file. A `lost` line reports the requests that
//! got no record. The thread also preallocates disk space, so that most responses don't have to
//! wait for their records.
//!
//! A batch that can't be written stays in memory and is retried. As long as the buffers have space,
//! no record is lost when the disk recovers.
//!
//! In required mode, the server rejects requests while the log is unwritable. In best-effort mode,
//! it continues to serve them.
//!
//! A `lost` line has three counts of requests without a record:
//!
//! * `lost`: the record was dropped for lack of space.
//! * `refused`: the request was refused, because the log was unwritable.
//! * `denied`: the request was *rate-limited*. The records of unknown clients, which have no policy
//!   and are not admins, have a rate limit.

mod start;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use keswick_base::tasks::exit::ActorExitGuard;
use tokio::sync::oneshot;

pub use self::start::start;
use super::audit_log::{AuditLogState, StopRequest, UnrecordedRequestCounts};
use super::error::AuditLogError;
use super::file::archive::RotatedFileArchiver;
use super::file::key::KeyFile;
use super::file::log_file::LogFile;
use super::format::chain::Chain;
use super::format::line::{self, LineType};
use super::intake::RecordBatch;
use super::settings::{AuditLogSettings, FailedStep, Mode, SyncPolicy};
use super::syslog::Syslog;

/// Pause between batches if no request is waiting. Larger batches cost less per record.
const AUDIT_BATCH_PAUSE: Duration = Duration::from_millis(10);

/// Interval between signature (`seal`) lines when no sync interval is configured.
const AUDIT_SEAL_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between retries after a failed write.
const AUDIT_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Minimum interval between `lost` lines that report rate-limited requests from unknown clients.
const AUDIT_UNKNOWN_CLIENT_REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Minimum interval between error logs about an unwritable audit log.
const ERROR_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// How long the writer thread sleeps if nothing is due.
const IDLE_SLEEP: Duration = Duration::from_secs(3600);

/// Opens the audit log, logs the public key that verifies its signatures, and takes `syslog`. After
/// an error, the caller keeps `syslog` for its next attempt. Submitted records are not written
/// until the returned writer runs.
///
/// A write error that may go away, such as a full disk, doesn't fail the call. The writer then
/// starts with that failure, and retries.
fn open(
    settings: &AuditLogSettings,
    shared: &Arc<AuditLogState>,
    syslog: &mut Option<Syslog>,
) -> Result<Writer, AuditLogError> {
    let path = &settings.file.path;
    let (key_file, key) = KeyFile::open(&settings.key, path)?;
    let archive = RotatedFileArchiver::new(&settings.file);
    let mut log = LogFile::open(settings.file.clone(), key, &settings.node, archive)?;
    log.set_syslog(syslog.take());
    if let Some(chain) = &settings.previous_chain {
        // The setting is empty if the previous run left no complete log.
        let previous_end = (!chain.is_empty()).then_some(chain.as_str());
        log.check_previous_run(previous_end);
    }

    if log.is_recovered_line_pending() {
        shared.record_gap();
    }

    // Write an empty batch. This puts the file's header, and any `recovered` line that reports
    // damage from an earlier run, before the first record.
    let opened = log.write(|_, _| {}).and_then(|()| log.sync());
    let failure = match opened.map_err(|source| AuditLogError::io("write", path, source)) {
        Ok(()) => None,
        Err(error) if error.is_transient() => Some(error),
        Err(error) => {
            *syslog = log.take_syslog();
            return Err(error);
        }
    };

    let mut public_key = Vec::new();
    line::hex(&mut public_key, &log.public_key());
    let file = path.display().to_string();
    let public_key = String::from_utf8_lossy(&public_key);
    tracing::info!(file, public_key = &*public_key, "audit log opened");

    let mut writer = Writer {
        log,
        key_file,
        shared: Arc::clone(shared),
        batch: RecordBatch::default(),
        failure: None,
        settings: settings.clone(),
        sync_due: None,
        lost_since: Instant::now(),
        rate_limit_reported_at: None,
    };

    if let Some(error) = failure {
        writer.record_failure(&error.to_string(), FailedStep::Write);
    }
    Ok(writer)
}

struct Writer {
    log: LogFile,
    key_file: KeyFile,
    shared: Arc<AuditLogState>,
    /// The batch that is being written, or whose write has failed.
    batch: RecordBatch,
    /// The current failure, or `None` if the log is writable.
    failure: Option<Failure>,
    settings: AuditLogSettings,
    /// When the log must next be signed and synced, or `None` if nothing is pending.
    sync_due: Option<Instant>,
    /// Start of the period that the next `lost` line covers.
    lost_since: Instant,
    /// When rate-limited requests from unknown clients were last reported in a `lost` line.
    rate_limit_reported_at: Option<Instant>,
}

/// The current failure to write the audit log.
struct Failure {
    step: FailedStep,
    retry_at: Instant,
    /// When a failure was last reported in the error log.
    logged_at: Instant,
}

impl Writer {
    /// Writes batches until a stop is requested. `exit_guard` reports an unexpected end of the
    /// thread, so it is disarmed on each orderly exit.
    fn run(mut self, mut exit_guard: ActorExitGuard) {
        loop {
            // Read the stop request first, so that the final iteration sees every record submitted
            // before the stop.
            let stop_request = self.shared.take_stop_request();
            let is_stopping = stop_request.is_some();
            let mut has_written = self.run_once(is_stopping);
            while has_written && is_stopping {
                has_written = self.run_once(is_stopping);
            }

            match stop_request {
                Some(StopRequest::Close(closed)) => return self.close(closed, exit_guard),
                Some(StopRequest::Abandoned) => {
                    exit_guard.disarm();
                    return;
                }
                None => self.wait_for_work(has_written),
            }
        }
    }

    /// Pauses the thread. The pause ends early if a request waits for its record, a buffer fills
    /// up, or a stop is requested.
    fn wait_for_work(&self, has_written: bool) {
        if has_written {
            // Let new records accumulate, for a larger batch.
            std::thread::park_timeout(AUDIT_BATCH_PAUSE);
        } else if self.is_blocked() {
            // Let new records accumulate until the retry.
            std::thread::park_timeout(self.time_until_due());
        } else {
            // The log is idle, so any new record wakes the thread.
            self.shared.intake.sleep(self.time_until_due());
        }
    }

    /// Returns whether writes to the audit log are failing. A preallocation failure alone doesn't
    /// count.
    fn is_blocked(&self) -> bool {
        self.failure
            .as_ref()
            .is_some_and(|failure| failure.step == FailedStep::Write)
    }

    fn has_preallocation_failed(&self) -> bool {
        self.failure.is_some() && !self.is_blocked()
    }

    /// Writes the next batch, and signs the audit log if a signature is due. Returns whether any
    /// records were written. After a failed write, does nothing until the retry is due, unless the
    /// writer `is_stopping`.
    fn run_once(&mut self, is_stopping: bool) -> bool {
        let now = Instant::now();
        let is_backing_off = self.is_blocked()
            && self
                .failure
                .as_ref()
                .is_some_and(|failure| now < failure.retry_at);
        if is_backing_off && !is_stopping {
            // Let waiting requests fail now, instead of keeping them waiting for the retry.
            self.shared.intake.fail_waiters();
            return false;
        }

        // The guard lets request threads notice if this thread hangs on the disk. It borrows a
        // clone, so that `self` stays available for the calls below.
        let shared = Arc::clone(&self.shared);
        let _disk_operation = shared.begin_disk_operation();
        if let Err(error) = self.reopen_if_remounted() {
            self.record_failure(&error.to_string(), FailedStep::Write);
            return false;
        }

        // Retry a batch whose write has failed. Only if there is none, take new records from the
        // buffers.
        let has_records = !self.batch.is_empty() || shared.intake.take(&mut self.batch);
        let is_rate_limit_report_due = self.rate_limit_report_due().is_some_and(|due| due <= now);
        // Even an empty batch is useful: it writes the `lost` line, and shows whether a failure is
        // over.
        if has_records || is_rate_limit_report_due || self.failure.is_some() {
            self.write_batch();
        }

        // Sign even if more records are waiting, because under load the buffers are never empty.
        if !self.is_blocked() && self.sync_due.is_some_and(|due| due <= now) {
            self.seal();
        }

        has_records && !self.is_blocked()
    }

    /// Switches to another audit log if a mount has put one at the log's path. If that log lacks
    /// any line that this process has written, a `recovered` line in it reports the gap.
    fn reopen_if_remounted(&mut self) -> Result<(), AuditLogError> {
        if !self.log.is_remounted() {
            return Ok(());
        }

        // Hand the syslog connection over to the new log.
        let mut syslog = self.log.take_syslog();
        self.settings.previous_chain = Some(self.log.chain_end());
        let opened = open(&self.settings, &self.shared, &mut syslog);
        // If `open` has failed, it has left the connection in `syslog`. Give it back.
        self.log.set_syslog(syslog);

        let opened = opened?;
        tracing::warn!("the folder of the audit log was mounted again; continuing the log in it");
        self.log = opened.log;
        self.key_file = opened.key_file;
        // Keep an earlier failure, so that the next successful batch reports the recovery.
        self.failure = opened.failure.or(self.failure.take());
        Ok(())
    }

    /// Returns the time until the next retry, signature or `lost` line is due.
    fn time_until_due(&self) -> Duration {
        let due = match &self.failure {
            Some(failure) => Some(failure.retry_at),
            None => self
                .sync_due
                .into_iter()
                .chain(self.rate_limit_report_due())
                .min(),
        };
        due.map_or(IDLE_SLEEP, |due| {
            due.saturating_duration_since(Instant::now())
        })
    }

    /// Returns when the next report of rate-limited requests from unknown clients is due, or `None`
    /// if there is nothing to report.
    fn rate_limit_report_due(&self) -> Option<Instant> {
        let due = match self.rate_limit_reported_at {
            Some(reported_at) => reported_at + AUDIT_UNKNOWN_CLIENT_REPORT_INTERVAL,
            // The first report is due at once, and `lost_since` is always in the past.
            None => self.lost_since,
        };
        (self.shared.unrecorded_counts().denied > 0).then_some(due)
    }

    /// Returns the counts of unrecorded requests that the next batch should report.
    fn unrecorded_to_report(&self) -> UnrecordedRequestCounts {
        if self.has_preallocation_failed() {
            // Report unrecorded requests only after the disk recovers. The remaining space is
            // reserved for request records.
            return UnrecordedRequestCounts::default();
        }

        // `lost` and `refused` are always reported. Rate-limited requests stay in `denied` until
        // their own report is due.
        let is_due = |due| due <= Instant::now();
        let unrecorded = self.shared.unrecorded_counts();
        if self.rate_limit_report_due().is_some_and(is_due) {
            unrecorded
        } else {
            UnrecordedRequestCounts {
                denied: 0,
                ..unrecorded
            }
        }
    }

    /// Writes the batch, preallocates space for later ones, and records the success or the failure.
    fn write_batch(&mut self) {
        if let Err(error) = self.try_write_batch() {
            return self.record_failure(&error.to_string(), FailedStep::Write);
        }

        match self.preallocate() {
            Ok(()) => self.record_success(),
            Err(error) => self.record_failure(&error.to_string(), FailedStep::Preallocation),
        }
    }

    /// Appends any `lost` line and the batch to the log. Once they are in the file, notifies the
    /// waiting requests and empties the batch, even if the sync fails. If an error occurs before
    /// they are in the file, the batch is kept for the retry.
    fn try_write_batch(&mut self) -> io::Result<()> {
        if self.is_blocked() {
            // Retry the sync first, because the earlier failure may have left the head file out of
            // date.
            self.log.sync()?;
        }

        if self.shared.mode == Mode::BestEffort {
            // Best-effort mode keeps accepting requests, so only this check stops the audit log
            // from using up the cluster storage's disk space.
            self.log.check_free_space(self.batch.bytes())?;
        }

        // Requests that timed out while this thread was blocked on the disk have responded with
        // 503. Their records must say that the response was withheld.
        self.batch.mark_abandoned_as_withheld();

        let unrecorded = self.unrecorded_to_report();
        let batch = &self.batch;
        let since = self.lost_since;
        if unrecorded.lost > 0 {
            self.shared.record_gap();
        }
        let began = Instant::now();
        self.log.write(|chain, out| {
            append_lost_line(chain, out, unrecorded, since);
            for (text, answer) in batch.iter() {
                chain.request(out, text, answer);
            }
        })?;

        self.shared.subtract_reported(unrecorded);
        if unrecorded.denied > 0 {
            self.rate_limit_reported_at = Some(began);
        }

        let sync_result = match self.settings.file.sync {
            SyncPolicy::Always => self.log.sync_data(),
            SyncPolicy::Interval(_) | SyncPolicy::Never => Ok(()),
        };

        // The records are in the file, so notify the waiting requests.
        self.shared
            .metrics
            .count_written(self.batch.len(), began.elapsed());
        self.batch.end(sync_result.is_ok());
        sync_result
    }

    /// Preallocates disk space so that responses don't have to wait for their audit records. If
    /// space can't be preallocated, makes responses wait.
    fn preallocate(&mut self) -> io::Result<()> {
        let is_preallocated = self.log.reserve(self.shared.mode)?;
        self.shared
            .set_responses_wait(self.settings.file.sync == SyncPolicy::Always || !is_preallocated);
        Ok(())
    }

    /// Marks the audit log as writable, begins the period of the next `lost` line, and schedules
    /// the next seal. Also reports if the write has found that another process changed the file.
    fn record_success(&mut self) {
        if self.failure.take().is_some() {
            tracing::warn!("audit log is writable again");
        }

        self.lost_since = Instant::now();
        self.shared.set_writable(true);
        if self.log.take_foreign_change() {
            self.shared.record_foreign_change();
        }

        if self.sync_due.is_none() && self.log.is_dirty() {
            let interval = match self.settings.file.sync {
                SyncPolicy::Interval(interval) => interval,
                SyncPolicy::Always | SyncPolicy::Never => AUDIT_SEAL_INTERVAL,
            };
            self.sync_due = Some(Instant::now() + interval);
        }
    }

    /// Signs and syncs the lines that were written since the last seal. This also serves as the
    /// periodic occasion to restore a deleted key file.
    fn seal(&mut self) {
        self.sync_due = None;
        self.key_file.rewrite_if_missing();
        if let Err(error) = self.log.sync() {
            self.record_failure(&error.to_string(), FailedStep::Write);
        }
    }

    /// Marks the audit log as unwritable, and schedules a retry. Logs `reason` at most once per
    /// `ERROR_LOG_INTERVAL`. If no records can be written, also lets the waiting requests fail.
    fn record_failure(&mut self, reason: &str, step: FailedStep) {
        let now = Instant::now();
        let logged_at = match &self.failure {
            Some(earlier) if now.duration_since(earlier.logged_at) < ERROR_LOG_INTERVAL => {
                earlier.logged_at
            }
            _ => {
                let effect = self.shared.mode.failure_consequence(step);
                tracing::error!("failed to write the audit log: {reason}; {effect}");
                now
            }
        };

        self.failure = Some(Failure {
            step,
            retry_at: now + AUDIT_RETRY_INTERVAL,
            logged_at,
        });
        self.shared.last_error.publish(reason.to_owned());
        self.shared.set_writable(false);

        if step == FailedStep::Write {
            self.batch.fail_waiters();
            self.shared.intake.fail_waiters();
        }
    }

    fn close(mut self, closed: oneshot::Sender<()>, mut exit_guard: ActorExitGuard) {
        self.key_file.rewrite_if_missing();
        if let Err(error) = self.close_log() {
            tracing::error!("failed to close the audit log: {error}");
        }

        // Dropping the log waits for the last lines to be sent to the syslog server.
        drop(self.log);
        exit_guard.disarm();
        // Ignore the error: the shutdown has stopped waiting.
        let _ = closed.send(());
    }

    /// Writes the last `lost` line and the `close` line. Also returns an error if the log was
    /// closed, but buffered records had to be dropped.
    fn close_log(&mut self) -> io::Result<()> {
        self.reopen_if_remounted().map_err(io::Error::other)?;

        let dropped = match (self.is_blocked(), self.shared.mode) {
            (false, _) => 0,
            (true, Mode::Required) => return Err(io::Error::other("the file is not writable")),
            // In best-effort mode, writes also stop to leave disk space for the cluster storage, so
            // the disk may not be full. Drop the buffered records, but try to write the short
            // closing lines.
            (true, Mode::BestEffort) => self.drop_records(),
        };

        self.write_last_lost_line()?;
        self.log.close()?;

        // Publish where the hash chain ends, so that the next start can check that it continues
        // this log. Without this value, the next start reports a gap. That is intended if this run
        // has found a gap at its own start, but could not write the `recovered` line about it.
        if !self.log.is_recovered_line_pending() {
            self.shared
                .closed_chain
                .get_or_init(|| self.log.chain_end());
        }

        match dropped {
            0 => Ok(()),
            _ => Err(io::Error::other(format!(
                "{dropped} buffered records were not written"
            ))),
        }
    }

    /// Writes a `lost` line for the unrecorded requests that have not been reported yet, if any.
    ///
    /// Fails only if dropped records remain unreported. The log must then stay unclosed, so that
    /// the next start reports a gap.
    fn write_last_lost_line(&mut self) -> io::Result<()> {
        let unrecorded = self.shared.unrecorded_counts();
        if unrecorded == UnrecordedRequestCounts::default() {
            return Ok(());
        }

        let since = self.lost_since;
        let written = self
            .log
            .write(|chain, out| append_lost_line(chain, out, unrecorded, since));
        // Ignore the error if the line only counts refused or rate-limited requests.
        if unrecorded.lost > 0 { written } else { Ok(()) }
    }

    /// Discards all buffered records and returns their number.
    fn drop_records(&mut self) -> u64 {
        let mut dropped = 0;
        while !self.batch.is_empty() || self.shared.intake.take(&mut self.batch) {
            dropped += u64::try_from(self.batch.len()).unwrap_or(u64::MAX);
            self.batch.end(/* is_written */ false);
        }

        self.shared.count_lost(dropped);
        dropped
    }
}

/// Appends a `lost` line with the counts of unrecorded requests, if there are any.
fn append_lost_line(
    chain: &mut Chain,
    out: &mut Vec<u8>,
    unrecorded: UnrecordedRequestCounts,
    since: Instant,
) {
    if unrecorded == UnrecordedRequestCounts::default() {
        return;
    }

    chain.append_signed(out, LineType::Lost, |out| {
        line::number_field(out, "lost", unrecorded.lost);
        line::number_field(out, "refused", unrecorded.refused);
        if unrecorded.denied > 0 {
            line::number_field(out, "denied", unrecorded.denied);
        }
        line::number_field(out, "within_s", since.elapsed().as_secs());
    });
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use tempfile::TempDir;

    use super::*;
    use crate::audit::AuditLog;
    use crate::audit::tests::{TestLog, audit_metrics, record};
    use crate::limits::AUDIT_WRITE_TIMEOUT;

    fn open_writer(settings: &AuditLogSettings) -> (Writer, AuditLog) {
        let (_metrics, metrics) = audit_metrics();
        let shared = Arc::new(AuditLogState::new(settings.mode, &settings.node, metrics));
        let writer = open(settings, &shared, &mut None).expect("a log");
        (writer, AuditLog::new(shared))
    }

    /// Writes the next batch, even if the retry after a failure is not due yet. A stopping writer
    /// does that. Returns whether any records were written.
    fn run_without_back_off(writer: &mut Writer) -> bool {
        writer.run_once(/* is_stopping */ true)
    }

    /// Simulates a writer thread that is blocked for longer than the write timeout.
    #[tokio::test(start_paused = true)]
    async fn requests_time_out_on_a_hung_writer_and_are_recorded_as_withheld() {
        let log = TestLog::new();
        let (writer, audit_log) = open_writer(&log.audit_log_settings(Mode::Required));
        let shared = Arc::clone(&writer.shared);
        let disk_operation = shared.begin_disk_operation();
        let before = tokio::time::Instant::now();
        let written = audit_log
            .submit_change(&record(1))
            .expect("a pending write");
        assert!(written.done().await.is_err(), "nothing wrote it");
        let waited = before.elapsed();
        assert!(waited >= AUDIT_WRITE_TIMEOUT, "{waited:?}");
        assert!(waited < AUDIT_WRITE_TIMEOUT * 2, "{waited:?}");
        let now = Instant::now();
        assert!(audit_log.check(now).is_ok(), "it has just begun");
        let later = now + 2 * AUDIT_WRITE_TIMEOUT;
        assert!(
            audit_log.check(later).is_err(),
            "refused at once from then on"
        );

        // The disk operation completes.
        drop(disk_operation);
        assert!(audit_log.check(later).is_ok());
        let exit_guard = ActorExitGuard::new("audit log", |_| {});
        let thread = std::thread::spawn(move || {
            writer.shared.intake.register_writer();
            writer.run(exit_guard);
        });
        audit_log.submit(&record(2));
        // Tokio's paused clock skips ahead instead of waiting for the writer thread, so join the
        // thread.
        audit_log.close(Duration::ZERO).await;
        thread.join().expect("no panic");
        let report = log.verify();
        assert_eq!((report.finding, report.requests), (None, 2));
        let text = String::from_utf8(log.text()).expect("UTF-8");
        let line = |key: &str| text.lines().find(|line| line.contains(key)).expect("kept");
        assert!(line("key-1").contains("\"answer\":\"withheld\""), "{text}");
        assert!(!line("key-2").contains("\"answer\""), "{text}");
    }

    /// Creates a directory with a sparse file that is larger than the disk's free space. Truncate
    /// the returned file to end the simulated shortage.
    fn oversized_neighbor() -> (TempDir, File) {
        let directory = tempfile::tempdir().expect("a directory");
        let database = directory
            .path()
            .join(keswick_base::disk_budget::DATABASE_DIR);
        std::fs::create_dir(&database).expect("created");
        let huge = File::create(database.join("huge")).expect("created");
        huge.set_len(1 << 43).expect("sparse");
        (directory, huge)
    }

    /// Creates a best-effort audit log writer with two pending records. `neighbor` acts as the
    /// cluster storage on the same disk.
    fn writer_with_neighbor(neighbor: &TempDir, log: &TestLog) -> (Writer, AuditLog) {
        let mut settings = log.audit_log_settings(Mode::BestEffort);
        settings.file.neighbor = Some(neighbor.path().to_owned());
        let (mut writer, audit_log) = open_writer(&settings);
        for number in 1..3 {
            audit_log.submit(&record(number));
            assert!(
                !run_without_back_off(&mut writer),
                "the neighbor needs the room"
            );
        }
        (writer, audit_log)
    }

    #[test]
    fn records_stay_in_memory_while_the_cluster_storage_needs_the_space() {
        let log = TestLog::new();
        let (neighbor, huge) = oversized_neighbor();
        let (mut writer, audit_log) = writer_with_neighbor(&neighbor, &log);
        assert_eq!(log.verify().requests, 0);
        huge.set_len(0).expect("room");
        while run_without_back_off(&mut writer) {}
        assert!(writer.failure.is_none());
        audit_log.submit(&record(3));
        assert!(
            writer.run_once(/* is_stopping */ false),
            "written at once again"
        );
        writer.close_log().expect("closed");
        let report = log.verify();
        assert_eq!((report.finding, report.requests), (None, 3));
    }

    #[test]
    fn records_may_fill_the_disk_without_cluster_storage() {
        let log = TestLog::new();
        let (mut writer, _audit_log) = open_writer(&log.audit_log_settings(Mode::BestEffort));
        // Larger than any disk.
        writer.log.check_free_space(1 << 43).expect("no neighbor");
    }

    #[test]
    fn closing_the_log_without_space_reports_the_dropped_records() {
        let log = TestLog::new();
        let (neighbor, _huge) = oversized_neighbor();
        let (mut writer, _audit_log) = writer_with_neighbor(&neighbor, &log);
        let error = writer.close_log().expect_err("not all is written");
        assert_eq!(error.to_string(), "2 buffered records were not written");
        let report = log.verify();
        assert_eq!((report.finding, report.requests), (None, 0));
        let text = String::from_utf8(log.text()).expect("UTF-8");
        assert!(text.contains("\"lost\":2"), "{text}");
    }
}
