//! Quotas and delays that several fakes share, and a fast clock for the tests that use them.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// Step of the scaled clock. A request and its response take about two steps.
const TICK: Duration = Duration::from_millis(10);

/// Makes the paused clock of a test (`start_paused`) advance in small steps whenever all tasks are
/// idle.
///
/// Without the steps, the clock would jump to a request's timeout while the request is in a socket.
/// With them, a minute passes in milliseconds, and a busy machine stops the clock together with the
/// test.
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
        let current = self.used.filter(|(end, _)| now < *end);
        let (end, used) = current.unwrap_or((now + period, 0));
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
