//! Test helper that captures audit records and audit events for the tests of other modules.

#![allow(missing_docs, clippy::expect_used, reason = "all of this is test code")]

use std::path::{Path, PathBuf};
use std::time::Duration;

use keswick_base::tasks::exit::ActorExitGuard;
use keswick_telemetry::metrics::Metrics;
use keswick_telemetry::process::Uptime;
use serde_json::Value;
use tempfile::TempDir;
use tokio::sync::{broadcast, mpsc};

use super::audit_log::AuditLog;
use super::event::AuditEvent;
use super::handle::AuditSink;
use super::settings::{AuditLogSettings, FileSettings, Mode, SyncPolicy};
use super::writer;

/// Returns test settings for an audit log in `dir`, with limits that a test never reaches, so files
/// aren't rotated or deleted.
pub(super) fn audit_log_settings(dir: &Path, mode: Mode) -> AuditLogSettings {
    AuditLogSettings {
        previous_chain: None,
        was_written_before: false,
        mode,
        key: dir.join("key"),
        file: FileSettings {
            path: dir.join("audit.jsonl"),
            rotate_bytes: 1 << 40,
            rotate_age: Duration::from_secs(3600),
            keep_files: usize::MAX,
            keep_bytes: u64::MAX,
            compress: false,
            sync: SyncPolicy::Never,
            neighbor: None,
        },
        syslog: None,
        node: "node1".to_owned(),
    }
}

/// Captures everything that is sent to an [`AuditSink`]. Its audit log runs in required mode.
pub struct CapturingAuditSink {
    dir: TempDir,
    audit_log: AuditLog,
    queue: mpsc::Sender<AuditEvent>,
    events: mpsc::Receiver<AuditEvent>,
}

impl CapturingAuditSink {
    /// Starts a recorder with a queue capacity of `capacity` audit events.
    pub fn start(capacity: usize) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let metrics = Metrics::new(Uptime::start(), std::iter::empty());
        let settings = audit_log_settings(dir.path(), Mode::Required);
        let log_metrics = metrics.enable_audit_metrics();
        let exit_guard = ActorExitGuard::new("audit log", |_| {});
        let audit_log = writer::start(settings, |_| None, log_metrics, exit_guard).expect("a log");
        let (queue, events) = mpsc::channel(capacity);
        Self {
            dir,
            audit_log,
            queue,
            events,
        }
    }

    pub fn sink(&self) -> AuditSink {
        let subscribers = broadcast::channel(1).0;
        AuditSink::new(self.queue.clone(), subscribers).with_audit_log(Some(self.audit_log.clone()))
    }

    /// Waits for the next event and returns its message, path and identity.
    pub async fn event(&mut self) -> String {
        let event = self.events.recv().await.expect("an event");
        assert_eq!((event.status, event.method.as_str()), (200, "PUT"));
        format!("{}, {}, {}", event.message, event.path, event.identity)
    }

    /// Returns whether there is an unread event.
    pub fn has_event(&self) -> bool {
        !self.events.is_empty()
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("audit.jsonl")
    }

    /// Makes all further writes to the audit log fail.
    pub fn make_unwritable(&self) {
        std::fs::rename(self.path(), self.dir.path().join("moved")).expect("moved");
        std::fs::create_dir(self.path()).expect("in the way");
    }

    /// Closes the audit log and returns one summary per request, in order. A summary lists the
    /// path, key, identity, outcome, status and response delivery.
    pub async fn requests(&self) -> Vec<String> {
        self.audit_log.close(Duration::from_secs(10)).await;
        let text = std::fs::read_to_string(self.path()).expect("the log");
        let requests = text
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).expect("JSON"))
            .filter(|record| record["type"] == "request");
        let text_or_dash = |value: &Value| match value.as_str() {
            None | Some("") => "-".to_owned(),
            Some(text) => text.to_owned(),
        };
        requests
            .map(|record| {
                let fields =
                    ["path", "key", "identity", "outcome"].map(|name| text_or_dash(&record[name]));
                let answer = record["answer"].as_str().unwrap_or("sent");
                format!("{} {} {answer}", fields.join(" "), record["status"])
            })
            .collect()
    }
}
