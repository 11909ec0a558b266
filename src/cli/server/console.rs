//! A server's standard output and standard error, and the logs that write to them.

use std::sync::mpsc;

use keswick_base::clock::Timestamp;
use keswick_base::limits::SHUTDOWN_GRACE;
use keswick_base::text::redaction::redact_keys;
use keswick_node::{NodeError, Telemetry};
use keswick_telemetry::console::Console;
use keswick_telemetry::error_log::ErrorLog;
use keswick_telemetry::process::Uptime;
use keswick_telemetry::traces::TracingState;

use crate::terminal::output::print_labeled_error;

/// Standard output and standard error of a running server. Writes go through the logging threads,
/// so that a blocked console doesn't delay signals and reloads.
pub(super) struct OutputStreams {
    pub(super) stdout: Console,
    stderr: Console,
}

impl OutputStreams {
    pub(super) fn print(&self, text: &str) {
        self.stdout.write(text.to_owned());
    }

    /// Writes `text` to standard error, redacting API keys that were passed as names.
    pub(super) fn print_stderr(&self, text: &str) {
        self.stderr.write(redact_keys(text).into_owned());
    }
}

pub(super) fn start_telemetry() -> Result<(Telemetry, OutputStreams), NodeError> {
    let console_error = |source| NodeError::System {
        what: "the console",
        source,
    };
    let stderr = Console::start("stderr", std::io::stderr()).map_err(console_error)?;
    let stdout = Console::start("stdout", std::io::stdout()).map_err(console_error)?;

    let error_log = ErrorLog::new(stderr.clone());
    let traces = TracingState::default();
    error_log.install(&traces);

    let telemetry = Telemetry {
        error_log,
        traces,
        audit_console: stdout.clone(),
        started_at: Timestamp::now(),
        uptime: Uptime::start(),
    };
    Ok((telemetry, OutputStreams { stdout, stderr }))
}

/// Prints the reason for exiting to standard error, and waits at most `SHUTDOWN_GRACE` for the
/// write.
///
/// The write runs on its own thread, so that the process exits even if standard error is blocked.
pub(super) fn print_exit_reason(reason: &str) {
    let (done_sender, done_receiver) = mpsc::channel::<()>();
    let text = reason.to_owned();
    let thread = std::thread::Builder::new().spawn(move || {
        print_labeled_error("Error:", &text);
        drop(done_sender);
    });

    match thread {
        Ok(_) => {
            let _ = done_receiver.recv_timeout(SHUTDOWN_GRACE);
        }
        Err(_) => print_labeled_error("Error:", reason),
    }
}
