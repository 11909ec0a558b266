//! Finds the periods in which a server's clock was wrong, so that its records have wrong times.
//!
//! When the time steps back from one record to the next, there are two explanations. The log
//! doesn't show which is true, so both periods are reported:
//!
//! - The clock had jumped ahead, and is now corrected. The period runs from the last record before
//!   that jump to the first record after the correction.
//! - The clock is behind from now on. The period runs from the last record before the step back to
//!   the first record that reaches that time again.

use std::ops::Range;

/// Size in seconds above which a step back counts. Time synchronization takes smaller steps.
const LARGE_STEP_SECONDS: i64 = 10 * 60;

/// Tracks the jumps between the times of consecutive records. All times are Unix times.
#[derive(Default)]
pub(super) struct ClockSteps {
    previous: Option<i64>,
    /// The largest step forward that no step back has undone. Empty if there is none.
    largest_forward: Range<i64>,
    /// The time before the latest step back, until the log reaches that time again.
    behind_since: Option<i64>,
}

impl ClockSteps {
    /// Notes the `time` of the next record. Returns the start and the end of a period whose records
    /// may have wrong times, if this record ends one.
    pub(super) fn add(&mut self, time: i64) -> Option<(i64, i64)> {
        let previous = self.previous.replace(time)?;

        let is_step_back = previous - time > LARGE_STEP_SECONDS;
        if is_step_back {
            self.behind_since = Some(previous);
            if !self.largest_forward.contains(&time) {
                return None;
            }

            // The step back undoes the step forward, so the clock may have been ahead.
            let undone = std::mem::take(&mut self.largest_forward);
            return Some((undone.start, time));
        }

        if let Some(since) = self.behind_since
            && time >= since
        {
            // The clock has caught up with the time before the step back.
            self.behind_since = None;
            return Some((since, time));
        }

        if time - previous > self.largest_forward.end - self.largest_forward.start {
            self.largest_forward = previous..time;
        }
        None
    }

    /// Returns the time before the latest step back, unless the log has reached that time again.
    pub(super) fn behind_since(&self) -> Option<i64> {
        self.behind_since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_affects_only_the_period_in_which_it_was_wrong() {
        // Each case has the times of consecutive records, and the reported periods, in hours.
        for (hours, expected) in [
            // A long time without records.
            (&[50, 51, 90, 91][..], &[][..]),
            // The clock is behind for two records.
            (&[50, 51, 2, 3, 53, 54], &[(51, 53)]),
            // The clock is ahead for two records.
            (&[50, 51, 900, 902, 53, 54], &[(51, 53)]),
            // The clock is ahead, then behind, and then ahead again.
            (
                &[50, 900, 52, 2, 54, 800, 56],
                &[(50, 52), (52, 54), (54, 56)],
            ),
        ] {
            let mut steps = ClockSteps::default();
            let periods = hours
                .iter()
                .filter_map(|hour| steps.add(hour * 3600))
                .map(|(from, to)| (from / 3600, to / 3600));
            assert_eq!(periods.collect::<Vec<_>>(), expected, "{hours:?}");
        }
    }
}
