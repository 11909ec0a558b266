//! Limits the number of clusters that run at a time.
//!
//! Most tests wait most of the time, so more tests run than there are processors. But a cluster is three processes, and
//! too many clusters delay each other's elections. Tests are admitted in the order of their arrival, so that no long
//! test is left to run alone at the end.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::thread::{self, ThreadId};

/// Number of processes for each processor: two clusters of three nodes, each with a client.
const PROCESSES_PER_PROCESSOR: usize = 8;

/// Maximum number of processors that count. The clusters also share a disk.
const PROCESSORS_MAX: usize = 2;

static CLUSTERS: Mutex<RunningClusterTracker> = Mutex::new(RunningClusterTracker {
    tests: Vec::new(),
    waiting: VecDeque::new(),
});
static CHANGED: Condvar = Condvar::new();

struct RunningClusterTracker {
    /// Test thread and number of processes of each running cluster.
    tests: Vec<(ThreadId, usize)>,
    /// Test threads that wait for a permit, oldest first.
    waiting: VecDeque<ThreadId>,
}

impl RunningClusterTracker {
    /// Returns whether `test` may start a cluster. A test that already has a cluster never waits, because other tests
    /// may be waiting for that cluster to stop.
    fn admits(&self, test: ThreadId, processes: usize) -> bool {
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let limit = PROCESSES_PER_PROCESSOR * processors.min(PROCESSORS_MAX);
        let running: usize = self.tests.iter().map(|(_, processes)| processes).sum();
        let fits = running == 0 || running + processes <= limit;

        let has_cluster = self.tests.iter().any(|(other, _)| *other == test);
        has_cluster || self.waiting.front() == Some(&test) && fits
    }
}

/// Permission to run one cluster.
pub(crate) struct ClusterPermit(ThreadId, usize);

impl ClusterPermit {
    /// Waits until the calling test may start a cluster with that many `nodes`, and a client.
    pub(crate) fn acquire(nodes: usize) -> Self {
        let processes = nodes + 1;
        let test = thread::current().id();
        let mut clusters = clusters();
        clusters.waiting.push_back(test);
        while !clusters.admits(test, processes) {
            clusters = CHANGED.wait(clusters).expect("clusters");
        }
        clusters.waiting.retain(|waiting| *waiting != test);
        clusters.tests.push((test, processes));
        CHANGED.notify_all();
        Self(test, processes)
    }
}

impl Drop for ClusterPermit {
    fn drop(&mut self) {
        let tests = &mut clusters().tests;
        if let Some(at) = tests.iter().position(|test| *test == (self.0, self.1)) {
            tests.swap_remove(at);
        }
        CHANGED.notify_all();
    }
}

fn clusters() -> MutexGuard<'static, RunningClusterTracker> {
    CLUSTERS.lock().expect("clusters")
}
