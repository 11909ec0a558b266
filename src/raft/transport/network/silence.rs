//! Decides when a leader logs that a member has stopped or resumed responding.

use std::time::Duration;

use keswick_storage::Vote;
use tokio::time::Instant;

use crate::limits::MEMBER_SILENCE_MAX;

/// Tracks how long a member has not responded to this node during one term as leader.
#[derive(Default)]
pub(super) struct SilenceTracker(Option<SilencePeriod>);

struct SilencePeriod {
    vote: Vote,
    since: Instant,
    is_logged: bool,
}

/// A change in a member's responsiveness that should be logged. Each is returned once per outage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SilenceEvent {
    /// The member has not responded for this long, which exceeds the limit.
    Silent(Duration),
    /// The member is responding again after a logged outage of this length.
    Back(Duration),
}

impl SilenceTracker {
    /// Records a response from the member, or a pending request if `is_silent` is set. `vote`
    /// identifies the current leadership. Returns the event to log, if any.
    pub(super) fn record(
        &mut self,
        vote: Vote,
        is_silent: bool,
        now: Instant,
    ) -> Option<SilenceEvent> {
        let period = self.0.take().filter(|period| period.vote == vote);
        if !is_silent {
            let logged_period = period.filter(|period| period.is_logged)?;
            return Some(SilenceEvent::Back(now - logged_period.since));
        }

        let period = self.0.insert(period.unwrap_or(SilencePeriod {
            vote,
            since: now,
            is_logged: false,
        }));
        let time = now - period.since;
        if period.is_logged || time < MEMBER_SILENCE_MAX {
            return None;
        }

        period.is_logged = true;
        Some(SilenceEvent::Silent(time))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_and_end_of_a_silence_are_each_reported_once() {
        let start = Instant::now();
        let (vote, later) = (Vote::new_committed(1, 1), Vote::new_committed(3, 1));
        let limit = MEMBER_SILENCE_MAX;
        let mut silence = SilenceTracker::default();
        let mut record = |vote, responds: bool, time| silence.record(vote, !responds, start + time);
        assert_eq!(record(vote, false, Duration::ZERO), None);
        assert_eq!(
            record(vote, true, limit),
            None,
            "a short silence is not reported"
        );
        assert_eq!(record(vote, false, limit), None);
        assert_eq!(
            record(vote, false, limit * 2),
            Some(SilenceEvent::Silent(limit))
        );
        assert_eq!(record(vote, false, limit * 3), None);
        assert_eq!(
            record(vote, true, limit * 4),
            Some(SilenceEvent::Back(limit * 3))
        );
        assert_eq!(record(vote, true, limit * 5), None);
        // Another node was leader in between, so the silence starts over.
        assert_eq!(record(vote, false, limit * 5), None);
        assert_eq!(record(later, false, limit * 9), None);
    }
}
