//! Finds the periods in which a server's clock was wrong, so that its records have wrong times.
//!
//! A step back has two explanations. Either the clock was ahead and has been corrected, or it is
//! behind from now on. The log doesn't show which is true, so both periods count.

/// Size in seconds above which a step back counts. Time synchronization takes smaller steps.
const LARGE_STEP_SECONDS: i64 = 10 * 60;

/// Tracks the jumps between the times of consecutive records. All times are Unix times.
#[derive(Default)]
pub(super) struct ClockSteps {
    previous: Option<i64>,
    /// Start and end of the largest step forward that no step back has undone.
    largest_forward: (i64, i64),
    /// The time before the latest step back, until the log reaches that time again.
    behind_since: Option<i64>,
}

impl ClockSteps {
    /// Notes the `time` of the next record. Returns the start and the end of a period whose records
    /// may have wrong times, if this record ends one.
    pub(super) fn add(&mut self, time: i64) -> Option<(i64, i64)> {
        let previous = self.previous.replace(time)?;
        let (from, to) = self.largest_forward;

        if previous - time > LARGE_STEP_SECONDS {
            self.behind_since = Some(previous);
            let undoes_forward_step = (from..to).contains(&time);
            if !undoes_forward_step {
                return None;
            }

            self.largest_forward = (0, 0);
            return Some((from, time));
        }

        if let Some(since) = self.behind_since.take_if(|since| *since <= time) {
            return Some((since, time));
        }
        if time - previous > to - from {
            self.largest_forward = (previous, time);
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
        for (hours, expected) in [
            (&[50, 51, 90, 91][..], &[][..]),
            (&[50, 51, 2, 3, 53, 54], &[(51, 53)]),
            (&[50, 51, 900, 902, 53, 54], &[(51, 53)]),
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
