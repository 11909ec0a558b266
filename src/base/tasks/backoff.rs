//! Pauses between retries: exponential backoff and jitter.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

/// Computes the backoff delay `first * 2^attempt`, capped at `max`.
pub fn exponential_backoff(first: Duration, attempt: u32, max: Duration) -> Duration {
    let factor = 2_u32.saturating_pow(attempt);
    first.saturating_mul(factor).min(max)
}

/// Returns the pause that follows `previous` in an exponential backoff.
pub fn next_pause(previous: Duration, max: Duration) -> Duration {
    exponential_backoff(previous, 1, max)
}

/// Returns a random duration from zero up to, but not including, `time`. The value is not
/// cryptographically secure.
pub fn random_up_to(time: Duration) -> Duration {
    // Each `RandomState` has new random keys.
    let [byte, ..] = RandomState::new().hash_one(()).to_le_bytes();
    time * u32::from(byte) / 256
}

/// Randomly lengthens or shortens `time` by up to the given `fraction`, so that clients don't retry
/// at the same time.
pub fn with_jitter(time: Duration, fraction: f64) -> Duration {
    time.mul_f64(1.0 - fraction) + random_up_to(time.mul_f64(2.0 * fraction))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn pauses_double_up_to_the_longest() {
        let pauses =
            [0, 1, 2, 3, u32::MAX].map(|attempt| exponential_backoff(SECOND, attempt, SECOND * 5));
        assert_eq!(pauses, [1, 2, 4, 5, 5].map(Duration::from_secs));
    }

    #[test]
    fn jitter_covers_its_range_and_no_more() {
        let pauses: Vec<_> = (0..500).map(|_| with_jitter(SECOND * 4, 0.5)).collect();
        assert!(
            pauses
                .iter()
                .all(|pause| (SECOND * 2..SECOND * 6).contains(pause))
        );
        assert!(pauses.iter().any(|pause| *pause < SECOND * 3));
        assert!(pauses.iter().any(|pause| *pause > SECOND * 5));
    }
}
