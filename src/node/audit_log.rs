//! Sets up a node's audit events and its audit log (configuration section `audit`).
//!
//! A node calls [`start`], then [`begin_run`] just before it serves keys, and [`close`] at
//! shutdown. The last two update the *run marker*, a small file from which the next start learns
//! whether the log has all records of this run. The marker is in the data directory, or next to the
//! log on a server without one.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use keswick_access::audit::actor::{AuditActor, AuditConsoleSettings};
use keswick_access::audit::{
    self, AuditLog, AuditLogError, AuditLogSettings, AuditSink, LogLocation, writer,
};
use keswick_base::limits::SHUTDOWN_GRACE;
use keswick_base::os::atomic_file::parent_of;
use keswick_base::os::device::share_space;
use keswick_base::os::system;
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_base::tasks::task;
use keswick_config::Config;
use keswick_telemetry::console::Console;
use keswick_telemetry::metrics::Metrics;

use super::audited_run::{self, AuditedRun};
use super::error::NodeError;
use super::waiting::SlowStepNotice;
use super::writable::check_directory;

/// How long shutdown waits for key changes from disconnected clients to finish, so that they reach
/// the audit log. This is half of the 10 s that Docker allows for the whole shutdown.
const SHUTDOWN_CHANGES_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the audit log settings, or `None` if no audit log is configured. The log identifies the
/// node by its cluster member name, falling back to the hostname.
pub(crate) fn settings(config: &Config) -> Option<AuditLogSettings> {
    let audit = config.audit.clone()?;
    let node = match &config.cluster {
        Some(cluster) => cluster.name.clone(),
        None => system::kernel_host_name().unwrap_or_else(|| "localhost".to_owned()),
    };

    Some(AuditLogSettings {
        mode: audit.mode,
        key: audit.key,
        file: audit.file,
        syslog: audit.syslog,
        node,
        // `start` fills in these two fields: the end of the previous run's hash chain, and whether
        // an earlier run has written a log at this path.
        previous_chain: None,
        was_written_before: false,
    })
}

/// Result of a [`check`] after which the server would start.
pub(crate) enum LogReadiness {
    /// The audit log can be opened.
    Ready,
    /// The audit log has this transient error. The server would retry in the background.
    WouldRetry(AuditLogError),
}

/// Checks that the audit log can be opened, without changing anything. `created` lists the
/// directories that a starting server creates before it opens the audit log, so they may still be
/// missing.
///
/// # Errors
///
/// [`NodeError::Audit`] if the startup would fail.
pub(crate) fn check(
    settings: &AuditLogSettings,
    created: &[PathBuf],
) -> Result<LogReadiness, NodeError> {
    match audit::check(settings) {
        Err(error) if error.is_transient() => return Ok(LogReadiness::WouldRetry(error)),
        result => result?,
    }

    let check_creatable = |operation, path: &Path| {
        let directory = parent_of(path);
        // The server creates each directory in `created` with all its parents.
        let will_be_created =
            !directory.exists() && created.iter().any(|new| new.starts_with(directory));
        if will_be_created {
            return Ok(());
        }
        check_directory(directory).map_err(|source| AuditLogError::Io {
            operation,
            path: path.to_owned(),
            source,
        })
    };

    // `settings.key` is the path of the audit log's key file, which a start creates if it is
    // missing.
    if !settings.key.exists() {
        check_creatable("create", &settings.key)?;
    }

    match check_creatable("write", &settings.file.path) {
        Err(error) if error.is_transient() => Ok(LogReadiness::WouldRetry(error)),
        Err(error) => Err(error.into()),
        Ok(()) => Ok(LogReadiness::Ready),
    }
}

/// Starts auditing requests. Audit events go to `console`, and also to the audit log if
/// `log_settings` is set. `new_exit_guard` creates the guards that stop the node if a component
/// dies. `data` is the data directory of a cluster node.
///
/// # Errors
///
/// [`NodeError::Audit`] if the audit log can't be opened.
pub(crate) async fn start(
    (console, console_settings): (Console, AuditConsoleSettings),
    log_settings: Option<AuditLogSettings>,
    data: Option<&Path>,
    metrics: &Arc<Metrics>,
    new_exit_guard: impl Fn(&'static str) -> ActorExitGuard,
) -> Result<AuditSink, NodeError> {
    let sink = AuditActor::start_with(
        console,
        console_settings,
        Arc::clone(metrics),
        new_exit_guard("audit"),
    );

    let Some(mut settings) = log_settings else {
        return Ok(sink.with_audit_log(None));
    };

    // While this guard exists, it logs a notice if the step takes long.
    let _notice = data.map(SlowStepNotice::for_data_directory);
    let data = data.map(Path::to_owned);
    let audit_metrics = metrics.enable_audit_metrics();
    let exit_guard = new_exit_guard("audit log");
    let start_task = task::spawn_blocking(move || {
        // The writer calls `lock_log` on its own thread, and if the log's folder hangs, the node
        // starts without waiting for that call. So read what the previous run has left in the data
        // directory now, before `begin_run` overwrites it.
        if let Some(data) = &data {
            let previous_run = AuditedRun::in_data_directory(data).read();
            settings.previous_chain = previous_run.into_previous_chain();
            settings.was_written_before =
                audited_run::is_last_opened_path(data, &settings.file.path);
        }

        // The writer also supports logs without a lock, but a node always takes the lock.
        let locate_and_lock =
            move |settings: &mut AuditLogSettings| Some(lock_log(settings, data.as_deref()));
        writer::start(settings, locate_and_lock, audit_metrics, exit_guard)
    });

    let log = start_task
        .await
        .map_err(|error| AuditLogError::Thread(error.into()))??;
    Ok(sink.with_audit_log(Some(log)))
}

/// Locks the audit log, and completes the `settings` that depend on its folder. Blocks while that
/// folder hangs.
fn lock_log(settings: &mut AuditLogSettings, data: Option<&Path>) -> LogLocation {
    let location = LogLocation::lock(settings);
    if let Some(conflict) = location.conflict() {
        tracing::warn!("this server {conflict}; give each its own 'audit.file.path'");
    }

    match data {
        // If the audit log shares a disk with the data directory, it must leave free space for the
        // cluster's data. `neighbor` makes it do so.
        Some(data) => {
            let is_same_disk = share_space(data, &location.path);
            settings.file.neighbor = is_same_disk.then(|| data.to_owned());
        }
        // Without a data directory, the run marker is next to the log.
        None => {
            let previous_run = AuditedRun::next_to_log(&location.path).read();
            settings.previous_chain = previous_run.into_previous_chain();
        }
    }
    location
}

/// Returns the path of the audit log's current file, or `None` without an audit log and while
/// its folder has not responded.
pub(crate) fn path(audit: &AuditSink) -> Option<&Path> {
    Some(&audit.audit_log()?.location()?.path)
}

/// Records that the node is about to serve keys, by emptying the run marker. A cluster node does so
/// even without an audit log, so that a later run with a log can report the gap. If the audit log
/// works, also records its path in the data directory `data`.
pub(crate) async fn begin_run(audit: &AuditSink, data: Option<&Path>) {
    if let Some(run) = AuditedRun::locate(data, path(audit)) {
        run.begin().await;
    }

    let writable_log = audit.audit_log().filter(|log| log.facts().error.is_none());
    if let (Some(data), Some(location)) = (data, writable_log.and_then(AuditLog::location)) {
        audited_run::record_opened_path(data, &location.configured).await;
    }
}

/// Waits a limited time for changes in flight to finish and be recorded, then closes the audit log.
pub(crate) async fn close(audit: &AuditSink, data: Option<&Path>) {
    let log = audit.audit_log();
    let limit = if log.is_some() {
        SHUTDOWN_CHANGES_TIMEOUT
    } else {
        SHUTDOWN_GRACE
    };
    let drained = tokio::time::timeout(limit, audit.wait_until_drained()).await;

    let Some(log) = log else { return };
    if drained.is_err() {
        let changes = audit.queue_len();
        tracing::error!(
            changes,
            "shutting down with changes in flight; their audit records will be missing"
        );
    }

    log.close(SHUTDOWN_GRACE).await;
    // Store the end of the hash chain, which links the records of the log, in the run marker. The
    // next start concludes from it that no record is missing.
    if let Some(chain) = log.closed_chain()
        && let Some(run) = AuditedRun::locate(data, path(audit))
    {
        run.end(chain).await;
    }
}
