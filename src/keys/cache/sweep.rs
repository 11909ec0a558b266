//! Decides which keys to evict when a timer fires. Has no side effects.

use std::time::Duration;

use super::ExpirySettings;

/// Minimum timer interval, even if the configured expiry is shorter.
const INTERVAL_MIN: Duration = Duration::from_millis(1);

/// The expiry timers of the cache. `Any` and `Unused` run continuously, and `Offline` starts when
/// the keystore goes offline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Timer {
    /// Fires every [`ExpirySettings::any`].
    Any,
    /// Fires twice per [`ExpirySettings::unused`].
    Unused,
    /// Fires every [`ExpirySettings::offline`] while the keystore is offline.
    Offline,
}

/// Which keys to evict.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum EvictionScope {
    /// No keys.
    Nothing,
    /// Every key.
    All,
    /// Keys that have not been used since the previous sweep for unused keys.
    Unused,
}

impl Timer {
    /// Returns the interval of this timer, or `None` if it is disabled.
    pub(super) fn interval(self, expiry: &ExpirySettings) -> Option<Duration> {
        let (configured, interval) = match self {
            Self::Any => (expiry.any, expiry.any),
            Self::Unused => (expiry.unused, expiry.unused / 2),
            Self::Offline => (expiry.offline, expiry.offline),
        };
        (!configured.is_zero()).then(|| interval.max(INTERVAL_MIN))
    }
}

/// Returns which keys to evict when `timer` fires. `offline` is the result of the last keystore
/// probe.
pub(super) fn decide(expiry: &ExpirySettings, offline: bool, timer: Timer) -> EvictionScope {
    let offline_mode = offline && !expiry.offline.is_zero();
    match (timer, offline_mode) {
        (Timer::Any, false) | (Timer::Offline, true) => EvictionScope::All,
        (Timer::Unused, false) => EvictionScope::Unused,
        (Timer::Any | Timer::Unused, true) | (Timer::Offline, false) => EvictionScope::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expiry(any: u64, unused: u64, offline: u64) -> ExpirySettings {
        ExpirySettings {
            any: Duration::from_secs(any),
            unused: Duration::from_secs(unused),
            offline: Duration::from_secs(offline),
        }
    }

    #[test]
    fn offline_mode_suspends_the_usual_expiry() {
        let settings = expiry(300, 30, 3600);
        assert_eq!(decide(&settings, false, Timer::Any), EvictionScope::All);
        assert_eq!(
            decide(&settings, false, Timer::Unused),
            EvictionScope::Unused
        );
        assert_eq!(
            decide(&settings, false, Timer::Offline),
            EvictionScope::Nothing
        );
        assert_eq!(decide(&settings, true, Timer::Any), EvictionScope::Nothing);
        assert_eq!(
            decide(&settings, true, Timer::Unused),
            EvictionScope::Nothing
        );
        assert_eq!(decide(&settings, true, Timer::Offline), EvictionScope::All);
    }

    #[test]
    fn without_offline_caching_an_unreachable_store_changes_nothing() {
        let settings = expiry(300, 30, 0);
        for offline in [false, true] {
            assert_eq!(decide(&settings, offline, Timer::Any), EvictionScope::All);
            assert_eq!(
                decide(&settings, offline, Timer::Unused),
                EvictionScope::Unused
            );
            assert_eq!(
                decide(&settings, offline, Timer::Offline),
                EvictionScope::Nothing
            );
        }
    }

    #[test]
    fn zero_turns_a_timer_off() {
        for timer in [Timer::Any, Timer::Unused, Timer::Offline] {
            assert_eq!(timer.interval(&expiry(0, 0, 0)), None);
        }
        let settings = expiry(300, 30, 3600);
        let seconds = |timer: Timer| timer.interval(&settings).map(|interval| interval.as_secs());
        assert_eq!(
            [Timer::Any, Timer::Unused, Timer::Offline].map(seconds),
            [Some(300), Some(15), Some(3600)]
        );
        let tiny = ExpirySettings {
            unused: Duration::from_nanos(1),
            ..settings
        };
        assert_eq!(Timer::Unused.interval(&tiny), Some(INTERVAL_MIN));
    }
}
