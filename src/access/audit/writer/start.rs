//! Opens the audit log on its writer thread, so that a folder that hangs or fails doesn't keep the
//! node out of its cluster.
//!
//! The server's start waits a limited time for the first attempt. An error that suggests a wrong
//! setting makes the start fail. After an *outage*, which is a failure of the disk or the mount,
//! the server starts anyway, and the thread keeps trying.

use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use keswick_base::tasks::exit::ActorExitGuard;
use keswick_telemetry::audit::AuditMetrics;

use super::{AUDIT_RETRY_INTERVAL, ERROR_LOG_INTERVAL, Failure, Writer, open};
use crate::audit::audit_log::{AuditLog, AuditLogState, StopRequest};
use crate::audit::error::AuditLogError;
use crate::audit::file::location::LogLocation;
use crate::audit::settings::{AuditLogSettings, FailedStep};
use crate::audit::syslog::Syslog;
use crate::limits::AUDIT_WRITE_TIMEOUT;

/// The pause after a failed attempt to open the audit log is this many times as long as the
/// attempt, because each attempt may read the whole log file.
const OPEN_PAUSE_FACTOR: u32 = 10;

/// Longest pause between two attempts to open the audit log.
const OPEN_PAUSE_MAX: Duration = Duration::from_secs(20);

/// Function that locks the log, and completes the settings that depend on its folder. It returns
/// the path and the lock, or `None` if no lock is used.
type LocateAndLock = Box<dyn Fn(&mut AuditLogSettings) -> Option<LogLocation> + Send>;

/// Starts the writer thread, which calls `locate_and_lock` and opens the audit log. Blocks until
/// the log is open, for at most `AUDIT_WRITE_TIMEOUT`. A hung, full, read-only or failing disk is
/// not an error here: the thread retries, and the log counts as unwritable in the meantime.
///
/// # Errors
///
/// [`AuditLogError`] if the key or the file is permanently unusable, or the thread can't be
/// started. Also fails if the key of a new log can't be created, because a disk that was never
/// writable suggests a wrong setting.
pub fn start(
    settings: AuditLogSettings,
    locate_and_lock: impl Fn(&mut AuditLogSettings) -> Option<LogLocation> + Send + 'static,
    metrics: Arc<AuditMetrics>,
    exit_guard: ActorExitGuard,
) -> Result<AuditLog, AuditLogError> {
    let syslog = match settings.syslog.clone() {
        Some(syslog) => Some(Syslog::start(syslog, &settings.node, Arc::clone(&metrics))?),
        None => None,
    };

    let shared = Arc::new(AuditLogState::new(settings.mode, &settings.node, metrics));
    // Until the first attempt ends, the log counts as unwritable, and a hung disk is the presumed
    // reason.
    let problem = format!(
        "disk is not responding: {} is not open yet",
        settings.file.path.display()
    );
    shared.last_error.publish(problem.clone());
    shared.set_writable(false);

    let opener = Opener {
        settings,
        locate_and_lock: Box::new(locate_and_lock),
        shared: Arc::clone(&shared),
        syslog,
    };
    // The channel has no buffer, so the thread's `send` only succeeds if this function still waits.
    // The thread thus learns whether the server has started without its result.
    let (reply, first_result) = sync_channel(0);
    let thread = std::thread::Builder::new().name("audit-writer".to_owned());
    thread
        .spawn(move || opener.run(&reply, exit_guard))
        .map_err(AuditLogError::Thread)?;

    match first_result.recv_timeout(AUDIT_WRITE_TIMEOUT) {
        Ok(result) => result?,
        Err(_) => log_failure(&shared, &problem),
    }
    Ok(AuditLog::new(shared))
}

fn log_failure(shared: &AuditLogState, problem: &str) {
    let effect = shared.mode.failure_consequence(FailedStep::Write);
    tracing::error!("failed to open the audit log: {problem}; {effect}");
}

/// The writer thread before the audit log is open.
struct Opener {
    settings: AuditLogSettings,
    locate_and_lock: LocateAndLock,
    shared: Arc<AuditLogState>,
    syslog: Option<Syslog>,
}

impl Opener {
    /// Opens and writes the audit log. `reply` gets an error if the start of the server must fail.
    ///
    /// `exit_guard` reports an unexpected end of the thread, so it is disarmed on each orderly
    /// exit.
    fn run(
        mut self,
        reply: &SyncSender<Result<(), AuditLogError>>,
        mut exit_guard: ActorExitGuard,
    ) {
        self.shared.intake.register_writer();
        let began = Instant::now();

        // `reply.send` fails if the server has started without waiting any longer.
        let opened = match self.try_open() {
            Ok(writer) => {
                self.shared.set_writable(writer.failure.is_none());
                let _ = reply.send(Ok(()));
                Ok(writer)
            }
            // Let the server start despite an outage.
            Err(error) if self.is_outage(&error) => {
                let _ = reply.send(Ok(()));
                self.retry()
            }
            Err(fatal_error) => {
                let has_aborted_start = reply.send(Err(fatal_error)).is_ok();
                if has_aborted_start {
                    exit_guard.disarm();
                    return;
                }

                // The server already runs, so keep trying.
                self.retry()
            }
        };

        match opened {
            Ok(mut writer) => {
                // Records may have been dropped while the log was being opened, so the first line
                // that reports dropped records covers that time too.
                writer.lost_since = began;
                writer.run(exit_guard);
            }
            Err(stop_request) => {
                exit_guard.disarm();
                if let StopRequest::Close(closed) = stop_request {
                    tracing::error!(
                        "the audit log was never opened, so its buffered records are lost"
                    );
                    // Ignore the error: the shutdown has stopped waiting.
                    let _ = closed.send(());
                }
            }
        }
    }

    /// Locks the audit log, unless an earlier attempt has, and opens it. Publishes an error as
    /// `last_error`.
    fn try_open(&mut self) -> Result<Writer, AuditLogError> {
        let is_located = self.shared.location.get().is_some();
        let new_location = if is_located {
            None
        } else {
            (self.locate_and_lock)(&mut self.settings)
        };
        let opened = open(&self.settings, &self.shared, &mut self.syslog);

        // Keep the location only if something shows that its folder exists. In a missing folder,
        // no lock was taken, so the next attempt must try to lock the log again.
        if let Some(location) = new_location {
            let is_locked_by_other_server = location.conflict().is_some();
            let has_folder = opened.is_ok() || is_locked_by_other_server || location.path.exists();
            if has_folder {
                self.shared.location.get_or_init(|| location);
            }
        }
        opened.inspect_err(|error| self.shared.last_error.publish(error.to_string()))
    }

    /// Returns whether `error` is a failure of the disk or mount, as opposed to a wrong setting.
    fn is_outage(&self, error: &AuditLogError) -> bool {
        let settings = &self.settings;
        // A transient error, such as a full or read-only disk, is an outage only if the key file
        // exists. Without it, the disk has never been writable, which suggests a wrong setting. If
        // even the check for the file fails, assume an outage.
        let has_disk_failed = error.is_transient() && settings.key.try_exists().unwrap_or(true);
        // An earlier run has written a log at this path, and that log has disappeared.
        let is_unmounted = settings.was_written_before
            && matches!(error, AuditLogError::Io { .. })
            && !settings.file.path.exists();
        has_disk_failed || is_unmounted
    }

    /// Tries to open the audit log until that succeeds. Returns the request to stop if one arrives
    /// first.
    fn retry(&mut self) -> Result<Writer, StopRequest> {
        log_failure(&self.shared, &self.shared.last_error.load());
        let mut logged_at = Instant::now();
        let mut retry_at = logged_at + AUDIT_RETRY_INTERVAL;

        loop {
            // Requests that wait for their records wake this thread. Let them fail at once.
            self.shared.intake.fail_waiters();
            if let Some(stop_request) = self.shared.take_stop_request() {
                return Err(stop_request);
            }

            let began = Instant::now();
            if began < retry_at {
                std::thread::park_timeout(retry_at - began);
                continue;
            }

            match self.try_open() {
                Ok(mut writer) => {
                    // Start the writer as if a write had failed and its retry were due. It then
                    // writes the buffered records before the server accepts requests again.
                    writer.failure.get_or_insert(Failure {
                        step: FailedStep::Write,
                        retry_at,
                        logged_at,
                    });
                    return Ok(writer);
                }
                Err(error) if logged_at.elapsed() >= ERROR_LOG_INTERVAL => {
                    log_failure(&self.shared, &error.to_string());
                    logged_at = began;
                }
                Err(_) => {}
            }

            // An attempt on a hung mount may have taken hours, so the pause has a limit.
            let pause = began.elapsed() * OPEN_PAUSE_FACTOR;
            retry_at = Instant::now() + pause.clamp(AUDIT_RETRY_INTERVAL, OPEN_PAUSE_MAX);
        }
    }
}
