//! A well-behaved client that keeps sending requests during an attack or a fault.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use crate::harness::http::{ClientSettings, Request};
use crate::harness::wait::pace;

/// Latency above which a request counts as blocked by other clients, not just slowed by a busy machine.
pub(crate) const BLOCKED_THRESHOLD: Duration = Duration::from_secs(20);

/// A background client that sends requests sequentially, each on a new connection.
///
/// It has its own thread and runtime, because busy tasks of the test could otherwise delay its TLS handshakes until the
/// server closes the connections.
pub(crate) struct BackgroundClient {
    stop: Arc<AtomicBool>,
    seen: oneshot::Receiver<Vec<Result<Duration, String>>>,
}

/// Results of the requests that a `BackgroundClient` sent.
#[derive(Debug)]
pub(crate) struct RequestResults {
    pub(crate) served: usize,
    pub(crate) slowest: Duration,
    pub(crate) failures: Vec<String>,
}

impl BackgroundClient {
    /// Starts sending `request` repeatedly. Any status other than 200 counts as a failure.
    pub(crate) fn start(dial: ClientSettings, request: Request) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let (report, seen) = oneshot::channel();

        let watch = async move {
            let mut seen = Vec::new();
            loop {
                let began = Instant::now();
                seen.push(match dial.request(&request).await {
                    Ok(answer) if answer.status == 200 => Ok(began.elapsed()),
                    Ok(answer) => Err(format!("{} {}", answer.status, answer.text())),
                    Err(end) => Err(format!("{end} after {:?}", began.elapsed())),
                });
                // Check the stop flag only after a request, so that there is always at least one result.
                if stopped.load(Ordering::Relaxed) || report.is_closed() {
                    // Ignore the error: the test has ended without asking for the result.
                    let _ = report.send(seen);
                    return;
                }
                pace(Duration::from_millis(20)).await;
            }
        };

        std::thread::spawn(move || {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime
                .enable_all()
                .build()
                .expect("a runtime")
                .block_on(watch);
        });
        Self { stop, seen }
    }

    /// Stops sending and returns the results.
    pub(crate) async fn finish(self) -> RequestResults {
        self.stop.store(true, Ordering::Relaxed);
        let seen = self.seen.await.expect("witness");
        let times = || seen.iter().filter_map(|one| one.as_ref().ok());
        RequestResults {
            served: times().count(),
            slowest: times().max().copied().unwrap_or_default(),
            failures: seen
                .iter()
                .filter_map(|one| one.as_ref().err())
                .cloned()
                .collect(),
        }
    }

    /// Stops sending and asserts that every request succeeded within `limit`.
    pub(crate) async fn assert_served(self, what: &str, limit: Duration) {
        let service = self.finish().await;
        assert!(service.failures.is_empty(), "{what}: {service:?}");
        assert!(service.served >= 1, "{what}: {service:?}");
        assert!(service.slowest < limit, "{what}: {service:?}");
        eprintln!(
            "{what}: {} served, slowest {:?}",
            service.served, service.slowest
        );
    }
}
