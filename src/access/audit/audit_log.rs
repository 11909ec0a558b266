//! The audit log interface for request handlers. They use it to submit records and to check that
//! the log is writable.
//!
//! A separate writer thread writes the records to the file. In required mode, the server rejects
//! requests while the audit log is unwritable. In best-effort mode, it continues to serve them. A
//! request that gets no record is counted, and the writer thread reports these counts in a `lost`
//! line of the audit log.
//!
//! Hot path: `AuditLog::check` reads three atomics, and records go into a per-thread buffer
//! (`intake`). Most responses don't wait until their record is written: see
//! [`AuditLog::submit_success`] and [`AuditLog::submit_change`] for those that do.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use keswick_base::recent_events::RecentEvents;
use keswick_base::tasks::published::Published;
use keswick_telemetry::audit::AuditMetrics;
use keswick_wire::diagnosis::AuditFacts;
use tokio::sync::oneshot;

use super::error::AuditLogUnwritable;
use super::file::location::LogLocation;
use super::intake::RecordBuffers;
use super::rate_limit::RecordRateLimiter;
use super::record::{RequestOutcome, RequestRecord};
use super::settings::{FailedStep, Mode};
use super::slot::Slot;
use crate::limits::{AUDIT_BUFFER_BYTES_MAX, AUDIT_UNAWAITED_BYTES_MAX, AUDIT_WRITE_TIMEOUT};

/// Tells the writer thread how to stop.
pub(super) enum StopRequest {
    /// Close the audit log, then signal completion.
    Close(oneshot::Sender<()>),
    /// All handles are dropped, so no more records can arrive.
    Abandoned,
}

/// Counts of requests that were not recorded.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct UnrecordedRequestCounts {
    /// Number of requests whose audit records were dropped for lack of space.
    pub(super) lost: u64,
    /// Number of requests that were rejected because the audit log was unwritable.
    pub(super) refused: u64,
    /// Number of requests from unknown clients whose audit records were dropped by the rate limit.
    /// Despite the name, which matches the audit log field, this includes successful requests.
    pub(super) denied: u64,
}

/// State shared between requests and the writer thread.
pub(super) struct AuditLogState {
    pub(super) mode: Mode,
    pub(super) intake: RecordBuffers,
    /// Path and lock of the audit log. Unset until the writer thread has reached the log's folder.
    pub(super) location: OnceLock<LogLocation>,
    /// ID and length of the log's hash chain. The writer thread sets it after it has closed the
    /// audit log, unless records are missing and no line of the log says so.
    pub(super) closed_chain: OnceLock<String>,
    is_writable: AtomicBool,
    /// Reason of the latest failure to write the audit log.
    pub(super) last_error: Published<String>,
    /// When another process has changed, replaced or deleted the audit log.
    foreign_changes: RecentEvents,
    /// When the writer has found that records are missing.
    gaps: RecentEvents,
    /// Whether every successful response is held back until its audit record is written. This is
    /// the case if the settings require a sync before each response, and while no disk space is
    /// preallocated, because the write could then fail for lack of space.
    responses_wait: AtomicBool,
    disk_timer: DiskOperationTimer,
    /// Number of audit records dropped since the last `lost` line. This and the next two counters
    /// correspond to [`UnrecordedRequestCounts`].
    lost: AtomicU64,
    refused: AtomicU64,
    denied: AtomicU64,
    /// Rate-limits audit records for denied or failed requests from unknown clients.
    denied_unknown_clients: RecordRateLimiter,
    /// Rate-limits audit records for successful requests from unknown clients. A separate limiter
    /// keeps anonymous health checks from crowding out denied requests.
    served_unknown_clients: RecordRateLimiter,
    stop_request: Slot<Option<StopRequest>>,
    pub(super) metrics: Arc<AuditMetrics>,
}

impl AuditLogState {
    pub(super) fn new(mode: Mode, node: &str, metrics: Arc<AuditMetrics>) -> Self {
        Self {
            mode,
            intake: RecordBuffers::new(node),
            location: OnceLock::new(),
            closed_chain: OnceLock::new(),
            is_writable: AtomicBool::new(true),
            last_error: Published::new(String::new()),
            foreign_changes: RecentEvents::default(),
            gaps: RecentEvents::default(),
            responses_wait: AtomicBool::new(true),
            disk_timer: DiskOperationTimer::new(),
            lost: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            denied: AtomicU64::new(0),
            denied_unknown_clients: RecordRateLimiter::new(Instant::now()),
            served_unknown_clients: RecordRateLimiter::new(Instant::now()),
            stop_request: Slot::new(None),
            metrics,
        }
    }

    pub(super) fn set_writable(&self, is_writable: bool) {
        self.is_writable.store(is_writable, Ordering::Relaxed);
        self.metrics.set_writable(is_writable);
    }

    /// Records that another process has changed, replaced or deleted the audit log.
    pub(super) fn record_foreign_change(&self) {
        self.foreign_changes.record(());
        self.metrics.count_foreign_change();
    }

    /// Records that the log lacks records, or may lack some of the previous run.
    pub(super) fn record_gap(&self) {
        self.gaps.record(());
    }

    fn facts(&self) -> AuditFacts {
        const DAY: Duration = Duration::from_secs(24 * 60 * 60);

        let error = if self.is_writable.load(Ordering::Relaxed) {
            self.is_writer_hung(Instant::now())
                .then(|| "disk is not responding".to_owned())
        } else {
            Some(self.last_error.load().to_string())
        };

        let mode = match self.mode {
            Mode::Required => "required",
            Mode::BestEffort => "best-effort",
        };

        AuditFacts {
            error,
            // Finding the oldest record needs blocking file reads, so the caller fills it in.
            oldest_record: None,
            path_conflict: self.location.get().and_then(LogLocation::conflict),
            foreign_changes: self.foreign_changes.within(DAY).len(),
            mode: Some(mode.to_owned()),
            has_recent_gap: self.lost.load(Ordering::Relaxed) > 0
                || !self.gaps.within(DAY).is_empty(),
        }
    }

    /// Adds to the count of lost audit records.
    pub(super) fn count_lost(&self, records: u64) {
        self.lost.fetch_add(records, Ordering::Relaxed);
        self.metrics.count_lost(records);
    }

    /// Returns the unrecorded request counts that have not yet been written to the audit log.
    pub(super) fn unrecorded_counts(&self) -> UnrecordedRequestCounts {
        UnrecordedRequestCounts {
            lost: self.lost.load(Ordering::Relaxed),
            refused: self.refused.load(Ordering::Relaxed),
            denied: self.denied.load(Ordering::Relaxed),
        }
    }

    /// Subtracts the counts that were just written to the audit log from the unrecorded request
    /// counters.
    pub(super) fn subtract_reported(&self, reported: UnrecordedRequestCounts) {
        self.lost.fetch_sub(reported.lost, Ordering::Relaxed);
        self.refused.fetch_sub(reported.refused, Ordering::Relaxed);
        self.denied.fetch_sub(reported.denied, Ordering::Relaxed);
    }

    /// Sets whether every successful response is held back until its audit record is written.
    pub(super) fn set_responses_wait(&self, responses_wait: bool) {
        self.responses_wait.store(responses_wait, Ordering::Relaxed);
    }

    /// Marks the start of a disk operation on the writer thread. Dropping the guard marks its end.
    pub(super) fn begin_disk_operation(&self) -> DiskOperationGuard<'_> {
        self.disk_timer.begin();
        DiskOperationGuard(self)
    }

    /// Returns whether the writer thread's disk operation has exceeded `AUDIT_WRITE_TIMEOUT`. The
    /// first caller that notices logs an error, because the blocked writer can't.
    fn is_writer_hung(&self, now: Instant) -> bool {
        let is_hung = self.disk_timer.age(now) >= AUDIT_WRITE_TIMEOUT;
        if is_hung && !self.disk_timer.is_logged.swap(true, Ordering::Relaxed) {
            let effect = self.mode.failure_consequence(FailedStep::Write);
            tracing::error!("audit log not writable: disk is not responding; {effect}");
            self.metrics.set_writable(false);
        }
        is_hung
    }

    fn request_stop(&self, stop_request: StopRequest) {
        *self.stop_request.wait_for_lock() = Some(stop_request);
        self.intake.wake();
    }

    /// Takes the pending request to stop the writer thread, if any.
    pub(super) fn take_stop_request(&self) -> Option<StopRequest> {
        self.stop_request.wait_for_lock().take()
    }
}

/// Tracks the start of the writer thread's current disk operation.
struct DiskOperationTimer {
    epoch: Instant,
    /// Start of the operation in milliseconds since `epoch`, or zero if none is in progress.
    since: AtomicU64,
    /// Whether the current operation has been logged as hung.
    is_logged: AtomicBool,
}

impl DiskOperationTimer {
    fn new() -> Self {
        Self {
            epoch: Instant::now(),
            since: AtomicU64::new(0),
            is_logged: AtomicBool::new(false),
        }
    }

    /// Converts `now` to milliseconds since `epoch`. Never returns zero, which `since` reserves.
    fn millis(&self, now: Instant) -> u64 {
        let elapsed = now.saturating_duration_since(self.epoch).as_millis();
        u64::try_from(elapsed).unwrap_or(u64::MAX).max(1)
    }

    fn begin(&self) {
        let now = self.millis(Instant::now());
        self.since.store(now, Ordering::Relaxed);
    }

    /// Returns how long the current disk operation has been running, or zero if there is none.
    fn age(&self, now: Instant) -> Duration {
        match self.since.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since => Duration::from_millis(self.millis(now).saturating_sub(since)),
        }
    }
}

/// Guard that marks a disk operation of the writer thread as in progress.
pub(super) struct DiskOperationGuard<'a>(&'a AuditLogState);

/// Ends the disk operation. If it was logged as hung, also logs the recovery and resets the metric.
impl Drop for DiskOperationGuard<'_> {
    fn drop(&mut self) {
        let disk_timer = &self.0.disk_timer;
        disk_timer.since.store(0, Ordering::Relaxed);

        if disk_timer.is_logged.load(Ordering::Relaxed) {
            disk_timer.is_logged.store(false, Ordering::Relaxed);
            tracing::warn!("audit log disk is responding again");
            let is_writable = self.0.is_writable.load(Ordering::Relaxed);
            self.0.metrics.set_writable(is_writable);
        }
    }
}

/// Handle to the audit log. Clones refer to the same log.
#[derive(Clone)]
pub struct AuditLog(Arc<Handle>);

/// Stops the writer thread when the last `AuditLog` is dropped.
struct Handle(Arc<AuditLogState>);

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.request_stop(StopRequest::Abandoned);
    }
}

impl AuditLog {
    pub(super) fn new(shared: Arc<AuditLogState>) -> Self {
        Self(Arc::new(Handle(shared)))
    }

    fn shared(&self) -> &AuditLogState {
        &self.0.0
    }

    /// Checks that the audit log can accept a new request at time `now`.
    ///
    /// # Errors
    ///
    /// [`AuditLogUnwritable`] if audit records are required but currently can't be written. The
    /// request is counted as refused.
    pub fn check(&self, now: Instant) -> Result<(), AuditLogUnwritable> {
        if !self.refuses(now) {
            return Ok(());
        }

        let shared = self.shared();
        shared.refused.fetch_add(1, Ordering::Relaxed);
        shared.metrics.count_rejected();
        Err(AuditLogUnwritable)
    }

    /// Returns whether new requests must be rejected at time `now` because the audit log is
    /// unwritable. Always false in best-effort mode. In both modes, the call logs an error if it is
    /// the first to notice that the disk hangs.
    pub fn refuses(&self, now: Instant) -> bool {
        let shared = self.shared();
        let is_hung = shared.is_writer_hung(now);
        // Reject new requests when this thread's buffer is half full, so that the other half
        // remains for the records of the requests in flight.
        let is_full = shared.intake.own_bytes() >= AUDIT_BUFFER_BYTES_MAX / 2;
        let is_writable = shared.is_writable.load(Ordering::Relaxed);
        shared.mode == Mode::Required && (is_hung || is_full || !is_writable)
    }

    /// Returns whether the disk of the open audit log is not responding.
    pub fn is_hung(&self) -> bool {
        self.shared().is_writer_hung(Instant::now())
    }

    /// Submits a record without waiting for the write.
    pub fn submit(&self, record: &RequestRecord<'_>) {
        self.push(record, None);
    }

    /// Returns whether to write an audit record for a request from an unknown client. Requests over
    /// the rate limit are only counted, so that unknown clients can't flood the audit log.
    pub(crate) fn should_record_unknown_client(&self, outcome: RequestOutcome) -> bool {
        let shared = self.shared();
        let limiter = match outcome {
            RequestOutcome::Allowed => &shared.served_unknown_clients,
            RequestOutcome::Denied | RequestOutcome::Failed => &shared.denied_unknown_clients,
        };

        let is_admitted = limiter.try_acquire(Instant::now());
        if !is_admitted {
            shared.denied.fetch_add(1, Ordering::Relaxed);
        }
        is_admitted
    }

    /// Submits the audit record for a successful request. Returns a pending write if the response
    /// must wait for it.
    ///
    /// Usually the response doesn't wait: disk space is preallocated, so the write can't fail for
    /// lack of space. In required mode, it waits if no space is preallocated, if the settings
    /// require a sync before each response, or if this thread has buffered too many records.
    pub fn submit_success(&self, record: &RequestRecord<'_>) -> Option<PendingWrite> {
        let shared = self.shared();
        let must_wait = shared.responses_wait.load(Ordering::Relaxed)
            || shared.intake.own_bytes() >= AUDIT_UNAWAITED_BYTES_MAX;
        if must_wait {
            // The request has changed nothing, but must wait for its record as a change does.
            return self.submit_change(record);
        }

        self.submit(record);
        None
    }

    /// Submits the audit record for a request that made a change. In required mode, returns a
    /// pending write that must complete before the response is sent.
    pub fn submit_change(&self, record: &RequestRecord<'_>) -> Option<PendingWrite> {
        if self.shared().mode == Mode::BestEffort {
            self.submit(record);
            return None;
        }
        Some(self.submit_awaited(record))
    }

    /// Submits a record, and returns its pending write in either mode.
    pub(crate) fn submit_awaited(&self, record: &RequestRecord<'_>) -> PendingWrite {
        let (sender, written) = oneshot::channel();
        self.push(record, Some(sender));
        PendingWrite(written)
    }

    /// Returns where the log is, or `None` if its folder has not responded since the start.
    pub fn location(&self) -> Option<&LogLocation> {
        self.shared().location.get()
    }

    /// Buffers `record`, or counts it as lost if the buffer is full. `written` later receives
    /// whether the write has succeeded.
    fn push(&self, record: &RequestRecord<'_>, written: Option<oneshot::Sender<bool>>) {
        let shared = self.shared();
        if shared.intake.push(record, written).is_err() {
            shared.count_lost(1);
        }
    }

    /// Returns the size of the buffered records in bytes.
    pub fn buffered_bytes(&self) -> usize {
        self.shared().intake.bytes()
    }

    /// Returns the state of the audit log, for a diagnosis.
    pub fn facts(&self) -> AuditFacts {
        self.shared().facts()
    }

    /// Returns the ID and the length of the log's hash chain, with which the next start can check
    /// that it continues the same log. Returns `None` if the audit log was not closed, or if
    /// records are missing and no line of the log says so.
    pub fn closed_chain(&self) -> Option<&str> {
        self.shared().closed_chain.get().map(String::as_str)
    }

    /// Closes the audit log, waiting at most `timeout`. Records submitted later are lost.
    pub async fn close(&self, timeout: Duration) {
        let (sender, closed) = oneshot::channel();
        self.shared().request_stop(StopRequest::Close(sender));
        // Ignore the timeout: a hung disk must not block shutdown.
        let _ = tokio::time::timeout(timeout, closed).await;
    }
}

/// A pending write of an audit record.
#[must_use = "await `done` before sending the success response"]
pub struct PendingWrite(oneshot::Receiver<bool>);

impl PendingWrite {
    /// Waits until the record is written.
    ///
    /// # Errors
    ///
    /// [`AuditLogUnwritable`] if the write fails or takes longer than `AUDIT_WRITE_TIMEOUT`.
    pub async fn done(self) -> Result<(), AuditLogUnwritable> {
        match tokio::time::timeout(AUDIT_WRITE_TIMEOUT, self.0).await {
            Ok(Ok(true)) => Ok(()),
            _ => Err(AuditLogUnwritable),
        }
    }
}
