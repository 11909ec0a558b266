//! Limits the number of clusters that run at a time.
//!
//! Most tests wait most of the time, so more tests run than there are processors. But a cluster is three processes, and
//! too many clusters delay each other's elections. Beyond [`CLUSTERS_WHEN_BUSY`], a cluster therefore starts only if
//! processor time was left over during the last [`SAMPLE_PERIOD`]. Tests are admitted in the order of their arrival, so
//! that no long test is left to run alone at the end.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

const CLUSTERS_WHEN_BUSY: usize = 3;
const CLUSTERS_MAX: usize = 8;
const SAMPLE_PERIOD: Duration = Duration::from_millis(400);

static CLUSTERS: Mutex<RunningClusterTracker> = Mutex::new(RunningClusterTracker {
    tests: Vec::new(),
    waiting: VecDeque::new(),
    idle_sample: None,
});
static CHANGED: Condvar = Condvar::new();

struct RunningClusterTracker {
    /// Test thread of each running cluster.
    tests: Vec<ThreadId>,
    /// Test threads that wait for a permit, oldest first.
    waiting: VecDeque<ThreadId>,
    /// Time and result of the latest call to [`idle_time`].
    idle_sample: Option<(Instant, Duration)>,
}

impl RunningClusterTracker {
    /// Returns whether `test` may start a cluster. A test that already has a cluster never waits, because other tests
    /// may be waiting for that cluster to stop.
    fn admits(&mut self, test: ThreadId) -> bool {
        self.tests.contains(&test) || self.waiting.front() == Some(&test) && self.has_room()
    }

    fn has_room(&mut self) -> bool {
        self.tests.len() < CLUSTERS_WHEN_BUSY
            || self.tests.len() < CLUSTERS_MAX && self.had_idle_time()
    }

    /// Returns whether a fifth of a processor was idle since the previous sample. Returns true at most once per sample.
    fn had_idle_time(&mut self) -> bool {
        let is_recent = |(at, _): (Instant, Duration)| at.elapsed() < SAMPLE_PERIOD;
        if self.idle_sample.is_some_and(is_recent) {
            return false;
        }
        let Some(idle) = idle_time() else {
            return false;
        };
        let previous = self.idle_sample.replace((Instant::now(), idle));
        previous.is_some_and(|(at, before)| {
            at.elapsed() < 3 * SAMPLE_PERIOD && idle.saturating_sub(before) > at.elapsed() / 5
        })
    }
}

/// Returns the sum of the idle times of all processors since boot, or `None` if the system does not report it.
fn idle_time() -> Option<Duration> {
    let uptime = std::fs::read_to_string("/proc/uptime").ok()?;
    let seconds = uptime.split_whitespace().nth(1)?.parse().ok()?;
    Duration::try_from_secs_f64(seconds).ok()
}

/// Permission to run one cluster.
pub(crate) struct ClusterPermit(ThreadId);

impl ClusterPermit {
    /// Waits until the calling test may start a cluster.
    pub(crate) fn acquire() -> Self {
        let test = thread::current().id();
        let mut clusters = clusters();
        clusters.waiting.push_back(test);
        while !clusters.admits(test) {
            let woken = CHANGED.wait_timeout(clusters, SAMPLE_PERIOD);
            clusters = woken.expect("clusters").0;
        }
        clusters.waiting.retain(|waiting| *waiting != test);
        clusters.tests.push(test);
        CHANGED.notify_all();
        Self(test)
    }
}

impl Drop for ClusterPermit {
    fn drop(&mut self) {
        let tests = &mut clusters().tests;
        if let Some(at) = tests.iter().position(|test| *test == self.0) {
            tests.swap_remove(at);
        }
        CHANGED.notify_all();
    }
}

fn clusters() -> MutexGuard<'static, RunningClusterTracker> {
    CLUSTERS.lock().expect("clusters")
}
