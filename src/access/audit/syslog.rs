//! Sends a copy of every audit log line to a syslog server (RFC 5424), where an attacker who
//! controls this host can't alter it.
//!
//! While the server is unreachable or slow, lines wait in a bounded queue. Lines that don't fit are
//! dropped and counted. Neither requests nor the audit log ever wait for syslog.

mod connection;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::time::{Duration, Instant};

use keswick_base::clock::Timestamp;
use keswick_base::log_throttle::LogThrottle;
use keswick_base::os::os_error;
use keswick_base::os::system;
use keswick_base::tasks::supervision::supervise;
use keswick_crypto::tls::error_text::cause_text;
use keswick_telemetry::audit::AuditMetrics;

use self::connection::{Connection, split_line};
use super::error::AuditLogError;
use super::settings::{SyslogSettings, SyslogTarget};
use crate::limits::AUDIT_SYSLOG_BYTES;

/// Timeout for connecting and for writing to the syslog server.
const AUDIT_SYSLOG_TIMEOUT: Duration = Duration::from_secs(5);

/// Facility 13 (log audit), severity 6 (informational).
const PRIORITY: u8 = 13 * 8 + 6;

/// Minimum interval between error logs about a failing syslog server.
const ERROR_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Time allowed for sending the queued lines when the audit log is closed.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout and reconnect interval for the syslog sender thread.
#[derive(Clone, Copy)]
struct SenderTiming {
    /// Timeout for connecting and for writing.
    timeout: Duration,
    /// Interval between connection attempts.
    reconnect: Duration,
}

impl SenderTiming {
    const DEFAULT: Self = Self {
        timeout: AUDIT_SYSLOG_TIMEOUT,
        reconnect: Duration::from_secs(1),
    };
}

/// Handle that queues lines for the syslog server, up to [`AUDIT_SYSLOG_BYTES`].
pub(super) struct Syslog {
    /// Sending end of the line queue; `None` only during drop. The channel is unbounded, but the
    /// `queued_bytes` counter limits the queued bytes.
    queue: Option<Sender<Vec<u8>>>,
    /// Dropping this sender signals shutdown immediately. Closing `queue` isn't enough, because the
    /// sender thread notices that only after draining it.
    stop_sender: Option<Sender<!>>,
    /// Channel that disconnects when the sender thread has exited.
    thread_exit: Receiver<!>,
    queued_bytes: Arc<AtomicUsize>,
    metrics: Arc<AuditMetrics>,
}

impl Syslog {
    /// Starts the sender thread, which exits when the returned handle is dropped.
    pub(super) fn start(
        settings: SyslogSettings,
        node: &str,
        metrics: Arc<AuditMetrics>,
    ) -> Result<Self, AuditLogError> {
        let (syslog, sender) = Self::new(settings, node, metrics, SenderTiming::DEFAULT);
        std::thread::Builder::new()
            .name("audit-syslog".to_owned())
            .spawn(move || supervise(|| sender.run()))
            .map_err(AuditLogError::Thread)?;
        Ok(syslog)
    }

    fn new(
        settings: SyslogSettings,
        node: &str,
        metrics: Arc<AuditMetrics>,
        timing: SenderTiming,
    ) -> (Self, SyslogSender) {
        let (queue, batches) = channel();
        let (stop_sender, stop) = channel();
        let (exit_sender, thread_exit) = channel();
        let queued_bytes = Arc::new(AtomicUsize::new(0));

        let sender = SyslogSender {
            batches,
            stop,
            _exit_sender: exit_sender,
            queued_bytes: Arc::clone(&queued_bytes),
            metrics: Arc::clone(&metrics),
            source: format!(
                "{} {} {} audit -",
                header_field(node),
                header_field(&settings.app_name),
                std::process::id()
            ),
            target: settings.target,
            timing,
            connection: None,
            connect_at: Instant::now(),
            errors: LogThrottle::default(),
            is_outage_logged: false,
            is_oversize_reported: false,
        };

        let syslog = Self {
            queue: Some(queue),
            stop_sender: Some(stop_sender),
            thread_exit,
            queued_bytes,
            metrics,
        };

        (syslog, sender)
    }

    /// Queues complete lines. If the queue is full, drops them and counts them as lost.
    pub(super) fn send(&self, lines: &[u8]) {
        // The limit applies to the size before these lines, so that even a batch that is larger
        // than the limit can be sent.
        let before = self.queued_bytes.fetch_add(lines.len(), Ordering::Relaxed);
        let has_room = before < AUDIT_SYSLOG_BYTES;
        let is_queued = match &self.queue {
            Some(queue) if has_room => queue.send(lines.to_vec()).is_ok(),
            _ => false,
        };
        if !is_queued {
            self.queued_bytes.fetch_sub(lines.len(), Ordering::Relaxed);
            self.metrics.count_syslog_lost(count_lines(lines));
        }
    }
}

impl Drop for Syslog {
    /// Waits up to `FLUSH_TIMEOUT` for the queue to drain, so that the syslog server receives the
    /// node's last lines at shutdown.
    fn drop(&mut self) {
        self.queue = None;
        self.stop_sender = None;
        // Ignore the result: the thread has either exited, or is left behind after the timeout.
        let _ = self.thread_exit.recv_timeout(FLUSH_TIMEOUT);
    }
}

fn count_lines(lines: &[u8]) -> u64 {
    let breaks = lines.iter().filter(|byte| **byte == b'\n').count();
    u64::try_from(breaks).unwrap_or(u64::MAX)
}

/// Converts `text` to a valid syslog header field: at most 48 printable ASCII characters, or `-` if
/// empty.
fn header_field(text: &str) -> String {
    let word: String = text
        .chars()
        .filter(char::is_ascii_graphic)
        .take(48)
        .collect();
    if word.is_empty() {
        "-".to_owned()
    } else {
        word
    }
}

/// The thread that sends queued lines to the syslog server.
struct SyslogSender {
    batches: Receiver<Vec<u8>>,
    /// Channel that disconnects when the audit log is closed.
    stop: Receiver<!>,
    /// Never used to send. It is dropped when the thread exits, which `Syslog::drop` waits for.
    _exit_sender: Sender<!>,
    queued_bytes: Arc<AtomicUsize>,
    metrics: Arc<AuditMetrics>,
    /// The syslog header fields that follow the timestamp: host name, application, process ID,
    /// message ID, and `-` for no structured data.
    source: String,
    target: SyslogTarget,
    timing: SenderTiming,
    connection: Option<Connection>,
    /// Earliest time of the next connection attempt.
    connect_at: Instant,
    /// Limits the error logs if the syslog server fails and recovers repeatedly.
    errors: LogThrottle,
    /// Whether the current syslog outage has already been logged.
    is_outage_logged: bool,
    /// Whether an oversized line has already been reported.
    is_oversize_reported: bool,
}

impl SyslogSender {
    /// Sends the queued batches until the audit log is closed and the queue is empty.
    fn run(mut self) {
        // Lines only remain unsent if the server fails during shutdown. The later batches are then
        // counted as lost without another attempt.
        let mut has_given_up = false;
        while let Ok(batch) = self.batches.recv() {
            let unsent = if has_given_up {
                &batch[..]
            } else {
                self.send_batch(&batch)
            };

            has_given_up = !unsent.is_empty();
            self.metrics.count_syslog_lost(count_lines(unsent));
            self.queued_bytes.fetch_sub(batch.len(), Ordering::Relaxed);
        }

        if let Some(connection) = self.connection.take() {
            connection.close();
        }
    }

    /// Sends a batch of lines, retrying indefinitely. If the audit log is closed first, returns the
    /// unsent lines.
    fn send_batch<'a>(&mut self, batch: &'a [u8]) -> &'a [u8] {
        self.drop_closed_connection();

        let head = self.head();
        let mut rest = batch;
        while !rest.is_empty() {
            match self.send_some(&head, &mut rest) {
                Ok(()) => self.record_success(),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // The line doesn't fit in a datagram. A retry can't help, so skip it.
                Err(error) if error.raw_os_error() == Some(system::MESSAGE_SIZE_ERROR) => {
                    let (_oversized_line, later_lines) = split_line(rest);
                    rest = later_lines;
                    self.report_oversized_line();
                }
                Err(error) => {
                    // The loop doesn't spin: the next attempt waits for the reconnect interval, or
                    // for a slow server up to the write timeout.
                    self.record_failure(&error);
                    if self.is_stopping() {
                        break;
                    }
                }
            }
        }

        rest
    }

    /// Drops the connection if the server has closed it, because data written to it would be lost
    /// without an error.
    fn drop_closed_connection(&mut self) {
        let Some(connection) = &mut self.connection else {
            return;
        };

        match connection.is_closed_by_server() {
            Ok(false) => {}
            // Servers routinely close idle connections, so this is not a failure.
            Ok(true) => self.connection = None,
            Err(error) => self.record_failure(&error),
        }
    }

    /// Connects if necessary, sends at least one line, and advances `lines` past what was sent.
    fn send_some(&mut self, head: &[u8], lines: &mut &[u8]) -> io::Result<()> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            None => {
                let pause = self.connect_at.saturating_duration_since(Instant::now());
                // The pause ends early if the audit log is closed.
                let _ = self.stop.recv_timeout(pause);

                self.connect_at = Instant::now() + self.timing.reconnect;
                let connection = Connection::open(&self.target, self.timing.timeout)?;
                self.connection.insert(connection)
            }
        };

        connection.send(head, lines)
    }

    /// Returns the syslog header that precedes each line. The `1` in it is the protocol version.
    fn head(&self) -> Vec<u8> {
        let now = Timestamp::now();
        let time = Timestamp {
            // RFC 5424 allows at most six fractional digits.
            nanos: now.nanos / 1000 * 1000,
            ..now
        };
        format!("<{PRIORITY}>1 {time} {} ", self.source).into_bytes()
    }

    fn is_stopping(&self) -> bool {
        self.stop.try_recv() == Err(TryRecvError::Disconnected)
    }

    fn record_success(&mut self) {
        if self.is_outage_logged {
            self.is_outage_logged = false;
            tracing::warn!("syslog server reachable again; resuming audit records");
        }
    }

    /// Handles a failure to connect or to send. Drops the connection unless the server is only
    /// slow, counts the lines that were lost with it, and logs the outage once.
    fn record_failure(&mut self, error: &io::Error) {
        // A socket reports an expired timeout as `WouldBlock`.
        let is_slow = error.kind() == io::ErrorKind::WouldBlock;
        // Keep the connection after a timeout: a slow server may resume reading, and then no line
        // is lost.
        if !is_slow && let Some(connection) = self.connection.take() {
            self.metrics
                .count_syslog_lost(connection.lost_before(error));
        }

        if self.is_outage_logged || !self.errors.allow(ERROR_LOG_INTERVAL) {
            return;
        }

        self.is_outage_logged = true;
        let reason = if is_slow {
            "no response".to_owned()
        } else {
            os_error::strip_error_number(&cause_text(error))
        };
        tracing::error!("failed to send audit records to the syslog server: {reason}");
    }

    fn report_oversized_line(&mut self) {
        self.metrics.count_syslog_lost(1);
        if !self.is_oversize_reported {
            self.is_oversize_reported = true;
            tracing::error!(
                "audit record too long for a datagram to the syslog server; use tcp or tls"
            );
        }
    }
}
