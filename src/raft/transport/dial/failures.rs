//! Decides when to log why a node can't be reached.

use tokio::time::Instant;

use crate::limits::MEMBER_SILENCE_MAX;

/// Maximum number of reasons that are logged during one outage.
const REASONS_MAX: usize = 8;

/// The failed attempts to connect to one node since the last connection was opened.
#[derive(Default)]
pub(super) struct DialFailures {
    first_at: Option<Instant>,
    logged: Vec<String>,
}

impl DialFailures {
    /// Records a failed attempt, and returns whether to log `reason`. Each reason is logged once,
    /// and only if the outage lasts longer than a restart of the node.
    pub(super) fn record(&mut self, reason: &str, now: Instant) -> bool {
        self.first_at.get_or_insert(now);
        let is_due = self.is_outage(now)
            && self.logged.len() < REASONS_MAX
            && !self.logged.iter().any(|logged| logged == reason);
        if is_due {
            self.logged.push(reason.to_owned());
        }
        is_due
    }

    /// Returns whether the attempts have been failing for longer than a restart of the node takes.
    pub(super) fn is_outage(&self, now: Instant) -> bool {
        self.first_at
            .is_some_and(|first| now - first >= MEMBER_SILENCE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_of_a_long_outage_is_logged_once() {
        let (mut failures, start) = (DialFailures::default(), Instant::now());
        let later = start + MEMBER_SILENCE_MAX;
        assert!(!failures.record("refused", start));
        let logged =
            ["refused", "unknown name", "refused"].map(|reason| failures.record(reason, later));
        assert_eq!(logged, [true, true, false]);
        let logged = (0..100).filter(|number| failures.record(&number.to_string(), later));
        assert_eq!(logged.count(), REASONS_MAX - 2);
    }
}
