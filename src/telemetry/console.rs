//! Writes console output on a separate thread, so that a slow terminal or pipe never blocks a
//! request.
//!
//! The queue is bounded. Lines that don't fit are dropped, and their number is reported.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use keswick_base::clock::Timestamp;
use keswick_base::tasks::supervision::supervise;

use crate::slog::{Format, Record, Severity};

/// Maximum number of lines queued for the console.
const CONSOLE_QUEUE: usize = 8192;

/// Handle for queueing lines to the console thread.
#[derive(Clone)]
pub struct Console {
    queue: SyncSender<Message>,
    shared: Arc<Shared>,
}

/// State shared with the console thread.
#[derive(Default)]
struct Shared {
    /// Number of lines dropped since the last report.
    lost: AtomicU64,
    is_json: AtomicBool,
}

enum Message {
    Line(String),
    Text(String),
    Flush(SyncSender<()>),
}

impl Console {
    /// Starts the thread that writes to `out`. The thread exits when the last clone is dropped.
    ///
    /// # Errors
    ///
    /// If the thread cannot be started.
    pub fn start(name: &str, out: impl Write + Send + 'static) -> std::io::Result<Self> {
        let (queue, lines) = sync_channel(CONSOLE_QUEUE);
        let shared = Arc::new(Shared::default());

        let thread_shared = Arc::clone(&shared);
        std::thread::Builder::new()
            .name(format!("console-{name}"))
            .spawn(move || supervise(|| write_lines(&lines, out, &thread_shared)))?;

        Ok(Self { queue, shared })
    }

    /// Sets the format of log records. The default is text.
    pub fn set_format(&self, format: Format) {
        let is_json = format == Format::Json;
        self.shared.is_json.store(is_json, Ordering::Relaxed);
    }

    /// Returns the format of log records.
    pub fn format(&self) -> Format {
        self.shared.format()
    }

    /// Queues `line`. The console thread appends the line break.
    pub fn write_line(&self, line: String) {
        self.queue(Message::Line(line));
    }

    /// Queues `text` without adding a line break. It counts as one line.
    pub fn write(&self, text: String) {
        self.queue(Message::Text(text));
    }

    fn queue(&self, message: Message) {
        if self.queue.try_send(message).is_err() {
            self.shared.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits up to `timeout` until all queued lines are written.
    pub fn flush(&self, timeout: std::time::Duration) {
        let (done_sender, done_receiver) = sync_channel(1);
        if self.queue.try_send(Message::Flush(done_sender)).is_ok() {
            // Ignore a timeout: don't wait any longer for a slow console.
            let _ = done_receiver.recv_timeout(timeout);
        }
    }
}

impl Shared {
    fn format(&self) -> Format {
        if self.is_json.load(Ordering::Relaxed) {
            Format::Json
        } else {
            Format::Text
        }
    }
}

/// Returns the warning that reports `count` dropped lines.
fn dropped_lines_warning(count: u64) -> Record {
    Record {
        time: Timestamp::now(),
        severity: Severity::WARN,
        message: "console too slow".to_owned(),
        fields: vec![
            ("lost".into(), count.to_string()),
            ("module".into(), "telemetry".to_owned()),
        ],
    }
}

fn write_lines(lines: &Receiver<Message>, mut out: impl Write, shared: &Shared) {
    while let Ok(message) = lines.recv() {
        // Ignore write errors: a closed console must not stop the server.
        match message {
            Message::Line(mut line) => {
                line.push('\n');
                let _ = out.write_all(line.as_bytes());
            }
            Message::Text(text) => {
                let _ = out.write_all(text.as_bytes());
            }
            Message::Flush(done_sender) => {
                let _ = out.flush();
                let _ = done_sender.try_send(());
            }
        }

        let lost = shared.lost.swap(0, Ordering::Relaxed);
        if lost > 0 {
            let line = dropped_lines_warning(lost).to_line(shared.format());
            let _ = writeln!(out, "{line}");
        }
        let _ = out.flush();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::time::{Duration, Instant};

    use keswick_base::testing::polling;

    use super::*;

    #[derive(Clone, Default)]
    struct Sink(Arc<Mutex<Vec<u8>>>);

    impl Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().expect("lock").extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lines_arrive_in_order() {
        let sink = Sink::default();
        let console = Console::start("test", sink.clone()).expect("a thread");
        console.write_line("one".to_owned());
        console.write("=> two... ".to_owned());
        console.write_line("three".to_owned());
        console.flush(Duration::from_secs(10));
        assert_eq!(*sink.0.lock().expect("lock"), b"one\n=> two... three\n");
    }

    #[test]
    fn dropped_lines_are_reported_in_a_regular_log_record() {
        for format in [Format::Json, Format::Text] {
            let sink = Sink::default();
            // Block the console thread until the queue has overflowed.
            let guard = sink.0.lock().expect("lock");
            let console = Console::start("test", sink.clone()).expect("a thread");
            console.set_format(format);

            for _ in 0..CONSOLE_QUEUE + 3 {
                console.write_line("{}".to_owned());
            }
            drop(guard);

            let deadline = Instant::now() + polling::WAIT_TIMEOUT;
            let warning = loop {
                let output = sink.0.lock().expect("lock").clone();
                let output = String::from_utf8_lossy(&output).into_owned();
                if let Some(line) = output.lines().find(|line| line.contains("too slow")) {
                    break line.to_owned();
                }
                assert!(Instant::now() < deadline, "no warning was written");
                polling::pause_thread();
            };

            match format {
                Format::Json => {
                    let record: serde_json::Value = serde_json::from_str(&warning).expect("JSON");
                    assert_eq!(record["level"], "WARN", "{warning}");
                    assert_eq!(record["module"], "telemetry", "{warning}");
                    assert!(record["time"].is_string(), "{warning}");
                }
                Format::Text => assert!(warning.starts_with("time="), "{warning}"),
            }
        }
    }
}
