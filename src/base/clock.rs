//! Wall-clock timestamps in the API's formats, and monotonic clocks, including one that tests can
//! advance.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use jiff::tz::TimeZone;
use tokio::time::Instant;

use crate::os::system;

/// A point in time with nanosecond precision, as used in stored keys and in JSON.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct Timestamp {
    /// Seconds since 1970-01-01T00:00:00Z; may be negative.
    pub seconds: i64,
    /// Nanoseconds within the second, 0 to 999 999 999.
    pub nanos: u32,
}

impl Timestamp {
    /// Go's zero time, `0001-01-01T00:00:00Z`, which means that the time is unknown.
    pub const ZERO: Self = Self {
        seconds: -62_135_596_800,
        nanos: 0,
    };

    /// Returns the current system time.
    pub fn now() -> Self {
        Self::from_jiff(jiff::Timestamp::now())
    }

    /// Creates a timestamp from whole seconds since 1970.
    pub fn from_seconds(seconds: i64) -> Self {
        Self { seconds, nanos: 0 }
    }

    /// Parses an RFC 3339 timestamp. Returns `None` if `text` is malformed.
    pub fn parse_rfc3339(text: &str) -> Option<Self> {
        text.parse::<jiff::Timestamp>().ok().map(Self::from_jiff)
    }

    /// Parses the date of an HTTP header. Returns `None` if `text` is malformed.
    pub fn parse_http_date(text: &str) -> Option<Self> {
        let time = jiff::fmt::rfc2822::parse(text).ok()?;
        Some(Self::from_jiff(time.timestamp()))
    }

    /// Formats the time for an HTTP header, in whole seconds.
    pub fn to_http_date(self) -> String {
        let time = self.to_jiff().unwrap_or_default();
        time.strftime("%a, %d %b %Y %H:%M:%S GMT").to_string()
    }

    /// Formats the time as RFC 3339 in UTC, with up to nine fractional digits and no trailing
    /// zeros.
    pub fn to_rfc3339(self) -> String {
        self.to_rfc3339_in(&TimeZone::UTC)
    }

    /// Formats the time as RFC 3339 like [`Self::to_rfc3339`], but in this host's time zone.
    pub fn to_rfc3339_local(self) -> String {
        self.to_rfc3339_in(&TimeZone::system())
    }

    fn to_rfc3339_in(self, zone: &TimeZone) -> String {
        let Some(zoned) = self
            .to_jiff()
            .map(|time| time.to_zoned_datetime(zone.clone()))
        else {
            return "0001-01-01T00:00:00Z".to_owned();
        };

        let mut text = zoned.strftime("%Y-%m-%dT%H:%M:%S").to_string();
        if self.nanos != 0 {
            let digits = format!("{:09}", self.nanos);
            text.push('.');
            text.push_str(digits.trim_end_matches('0'));
        }

        if zoned.offset().seconds() == 0 {
            text.push('Z');
        } else {
            text.push_str(&zoned.strftime("%:z").to_string());
        }
        text
    }

    /// Formats the time for log lines: RFC 3339 in this host's time zone with milliseconds, such as
    /// `2026-11-22T01:07:05.984Z`.
    pub fn to_log_text(self) -> String {
        let Some(zoned) = self
            .to_jiff()
            .map(|time| time.to_zoned_datetime(TimeZone::system()))
        else {
            return "0001-01-01T00:00:00.000Z".to_owned();
        };

        let mut text = zoned.strftime("%Y-%m-%dT%H:%M:%S").to_string();
        text.push_str(&format!(".{:03}", self.nanos / 1_000_000));

        if zoned.offset().seconds() == 0 {
            text.push('Z');
        } else {
            text.push_str(&zoned.strftime("%:z").to_string());
        }
        text
    }

    /// Converts to a `jiff` timestamp. Returns `None` if the time is outside of jiff's range.
    pub(crate) fn to_jiff(self) -> Option<jiff::Timestamp> {
        let nanos = i32::try_from(self.nanos).ok()?;
        jiff::Timestamp::new(self.seconds, nanos).ok()
    }

    fn from_jiff(time: jiff::Timestamp) -> Self {
        let nanos = time.as_nanosecond();
        let seconds = nanos.div_euclid(1_000_000_000);
        let rest = nanos.rem_euclid(1_000_000_000);
        Self {
            seconds: i64::try_from(seconds).unwrap_or(Self::ZERO.seconds),
            nanos: u32::try_from(rest).unwrap_or(0),
        }
    }
}

impl From<SystemTime> for Timestamp {
    fn from(time: SystemTime) -> Self {
        match jiff::Timestamp::try_from(time) {
            Ok(time) => Self::from_jiff(time),
            Err(_) => Self::ZERO,
        }
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_rfc3339())
    }
}

/// A monotonic clock. Tests replace it so that they don't have to wait.
pub trait Clock: Send + Sync {
    /// Returns the time since an arbitrary fixed point in the past.
    fn elapsed(&self) -> Duration;
}

impl Clock for Arc<dyn Clock> {
    fn elapsed(&self) -> Duration {
        (**self).elapsed()
    }
}

/// The monotonic clock that tokio's timers use.
pub struct SystemClock(Instant);

impl SystemClock {
    /// Creates a clock that starts at zero now.
    pub fn start() -> Self {
        Self(Instant::now())
    }
}

impl Clock for SystemClock {
    fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}

/// A clock that measures the time since boot. Unlike [`SystemClock`], it keeps running while the
/// machine is suspended.
#[derive(Clone, Copy, Default)]
pub struct BootClock;

impl Clock for BootClock {
    /// Returns the time since boot.
    ///
    /// Hot path: needs no system call.
    fn elapsed(&self) -> Duration {
        system::time_since_boot()
    }
}

/// A clock for tests that advances only when `advance` is called.
#[cfg(any(test, feature = "test-util"))]
#[derive(Default)]
pub struct ManualClock(parking_lot::Mutex<Duration>);

#[cfg(any(test, feature = "test-util"))]
impl ManualClock {
    /// Advances the clock by `duration`.
    pub fn advance(&self, duration: Duration) {
        *self.0.lock() += duration;
    }
}

#[cfg(any(test, feature = "test-util"))]
impl Clock for ManualClock {
    fn elapsed(&self) -> Duration {
        *self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc3339_drops_trailing_zeros() {
        let format = |seconds, nanos| Timestamp { seconds, nanos }.to_rfc3339();
        assert_eq!(
            format(1_705_055_960, 886_816_000),
            "2024-01-12T10:39:20.886816Z"
        );
        assert_eq!(format(1_700_000_000, 0), "2023-11-14T22:13:20Z");
        assert_eq!(format(-1, 999_999_999), "1969-12-31T23:59:59.999999999Z");
        assert_eq!(Timestamp::ZERO.to_rfc3339(), "0001-01-01T00:00:00Z");
    }

    #[test]
    fn dates_of_http_are_read_and_written() {
        let parsed = Timestamp::parse_http_date("Tue, 14 Nov 2023 22:13:20 GMT");
        let expected = Timestamp {
            seconds: 1_700_000_000,
            nanos: 0,
        };
        assert_eq!(parsed, Some(expected));
        assert_eq!(expected.to_http_date(), "Tue, 14 Nov 2023 22:13:20 GMT");
        assert_eq!(Timestamp::parse_http_date("yesterday"), None);
    }

    #[test]
    fn formatting_and_parsing_round_trip() {
        for text in [
            "2024-01-12T10:39:20.886816Z",
            "0001-01-01T00:00:00Z",
            "1969-12-31T23:59:59.5Z",
        ] {
            let parsed = Timestamp::parse_rfc3339(text).expect(text);
            assert_eq!(parsed.to_rfc3339(), text);
        }
        assert_eq!(Timestamp::parse_rfc3339("yesterday"), None);
    }
}
