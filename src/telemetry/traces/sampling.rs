//! Decides which requests are traced, from their trace context alone and before any span is built.

use keswick_base::trace::{RequestTrace, TraceId};

/// Rule that selects the requests to trace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sampling {
    /// Traces whose [`rank`] is below this threshold are sampled.
    threshold: u64,
    /// Whether the caller's sampling decision, if there is one, takes precedence.
    follows_caller: bool,
}

/// Exclusive upper bound for the values that `rank` returns.
const RANKS: u64 = 1 << 63;

/// Maps a trace ID to the number that decides sampling. This matches OpenTelemetry's
/// `TraceIdRatioBased` sampler, so services with the same ratio sample the same traces.
fn rank(trace: TraceId) -> u64 {
    // Take the last eight bytes of the ID, without their lowest bit.
    let [.., a, b, c, d, e, f, g, h] = trace.to_bytes();
    u64::from_be_bytes([a, b, c, d, e, f, g, h]) >> 1
}

impl Sampling {
    /// Creates a rule that samples the fraction `ratio` of requests. With `follows_caller`, the
    /// caller's decision takes precedence. Returns `None` unless `ratio` is between 0 and 1.
    pub fn new(ratio: f64, follows_caller: bool) -> Option<Self> {
        if !(0.0..=1.0).contains(&ratio) {
            return None;
        }

        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            clippy::cast_precision_loss,
            reason = "between 0 and 2^63"
        )]
        let threshold = (ratio * RANKS as f64) as u64;
        Some(Self {
            threshold,
            follows_caller,
        })
    }

    /// Returns whether `request` is sampled.
    pub fn should_sample(self, request: &RequestTrace) -> bool {
        match request.parent {
            Some(caller) if self.follows_caller => caller.is_sampled,
            _ => rank(request.trace) < self.threshold,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configured_ratio_of_requests_is_sampled() {
        let sampled_count = |ratio| {
            let sampling = Sampling::new(ratio, true).expect("a ratio");
            (0..10_000)
                .map(|_| RequestTrace::begin(None))
                .filter(|request| sampling.should_sample(request))
                .count()
        };
        assert_eq!((sampled_count(0.0), sampled_count(1.0)), (0, 10_000));
        // The range allows about ten standard deviations.
        assert!((9..=200).contains(&sampled_count(0.01)));
        for invalid in [-0.1, 1.1, f64::NAN, f64::INFINITY] {
            assert_eq!(Sampling::new(invalid, true), None, "{invalid}");
        }
    }

    #[test]
    fn the_sampling_decision_of_the_caller_applies_only_if_configured() {
        let request_with_flags = |flags: &str| {
            let header = format!("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-{flags}");
            RequestTrace::begin(Some(&header))
        };
        // The flags `01` mean that the caller samples the request, and `00` that it doesn't.
        for (ratio, follows_caller, flags, expected) in [
            (0.0, true, "01", true),
            (1.0, true, "00", false),
            (0.0, false, "01", false),
            (1.0, false, "00", true),
        ] {
            let sampling = Sampling::new(ratio, follows_caller).expect("a ratio");
            assert_eq!(
                sampling.should_sample(&request_with_flags(flags)),
                expected,
                "{ratio} {follows_caller} {flags}"
            );
        }
    }
}
