//! Quotas and delays that several fakes share, and a fast clock for the tests that use them.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// Step of the scaled clock. A request and its response take about two steps.
const TICK: Duration = Duration::from_millis(10);

/// Makes the paused clock of a test (`start_paused`) advance in small steps whenever all tasks are
/// idle.
///
/// When all tasks are idle, Tokio moves a paused clock to the next timer. That could be the timeout
/// of a request whose bytes are still in a socket, so this function keeps a much nearer timer
/// running. A minute still passes in milliseconds, and a busy machine can't cause a timeout,
/// because the clock only advances while the test runs.
pub fn scale_time() {
    tokio::spawn(async {
        loop {
            tokio::time::sleep(TICK).await;
        }
    });
}

/// Number of requests that a service accepts per period. Rejected requests don't count. The default
/// has no limit.
#[derive(Default)]
pub struct Quota {
    /// Number of requests and length of the period.
    limit: Option<(usize, Duration)>,
    /// End of the current period, and the number of requests accepted in it.
    used: Option<(Instant, usize)>,
    /// Number of requests rejected so far.
    pub rejected: usize,
}

impl Quota {
    /// Creates a quota of `requests` per period of `seconds`.
    pub fn new(requests: usize, seconds: u64) -> Self {
        Self {
            limit: Some((requests, Duration::from_secs(seconds))),
            ..Self::default()
        }
    }

    /// Counts a request. If the quota is used up, returns the seconds until the next period as the
    /// error.
    pub fn take(&mut self) -> Result<(), u64> {
        let Some((requests, period)) = self.limit else {
            return Ok(());
        };
        let now = Instant::now();
        let (end, used) = match self.used {
            Some((end, used)) if now < end => (end, used),
            // This request starts a new period.
            _ => (now + period, 0),
        };
        if used >= requests {
            self.rejected += 1;
            return Err((end - now).as_secs() + 1);
        }
        self.used = Some((end, used + 1));
        Ok(())
    }
}

/// Delay until a change of a secret is complete, such as its appearance in listings. The default
/// has no delay.
#[derive(Default)]
pub struct Delay {
    time: Duration,
    /// When the last change of each name is complete.
    ends: BTreeMap<String, Instant>,
}

impl Delay {
    /// Creates a delay of `time` for each change.
    pub fn new(time: Duration) -> Self {
        let ends = BTreeMap::new();
        Self { time, ends }
    }

    /// Records that a change of the secret `name` begins now.
    pub fn begin(&mut self, name: &str) {
        let end = Instant::now() + self.time;
        self.ends.insert(name.to_owned(), end);
    }

    /// Returns whether the last change of the secret `name` is still in progress.
    pub fn is_pending(&self, name: &str) -> bool {
        self.ends.get(name).is_some_and(|end| Instant::now() < *end)
    }
}
