//! Limits the number of clusters that run at a time.
//!
//! Most tests wait most of the time, so more tests run than there are processors. But a cluster is three processes, and
//! too many clusters delay each other's elections. Tests are admitted in the order of their arrival, so that no long
//! test is left to run alone at the end.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::thread::{self, ThreadId};

const CLUSTERS_MAX: usize = 4;

static CLUSTERS: Mutex<RunningClusterTracker> = Mutex::new(RunningClusterTracker {
    tests: Vec::new(),
    waiting: VecDeque::new(),
});
static CHANGED: Condvar = Condvar::new();

struct RunningClusterTracker {
    /// Test thread of each running cluster.
    tests: Vec<ThreadId>,
    /// Test threads that wait for a permit, oldest first.
    waiting: VecDeque<ThreadId>,
}

impl RunningClusterTracker {
    /// Returns whether `test` may start a cluster. A test that already has a cluster never waits, because other tests
    /// may be waiting for that cluster to stop.
    fn admits(&self, test: ThreadId) -> bool {
        self.tests.contains(&test)
            || self.waiting.front() == Some(&test) && self.tests.len() < CLUSTERS_MAX
    }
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
            clusters = CHANGED.wait(clusters).expect("clusters");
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
