//! Points in time, and periods in a unit that is easy to read.

use std::fmt;

use keswick_base::clock::Timestamp;
use serde::{Serialize, Serializer};

const MINUTE: u64 = 60;
pub(crate) const HOUR: u64 = 60 * MINUTE;
pub(crate) const DAY: u64 = 24 * HOUR;

/// A Unix time. In JSON, it has the format of RFC 3339.
#[derive(Clone, Copy)]
pub struct Time(pub(crate) i64);

impl Time {
    /// Parses a time from a server. Returns `None` for the placeholder of an unknown time.
    pub(crate) fn parse(rfc3339: &str) -> Option<Self> {
        Timestamp::parse_rfc3339(rfc3339)
            .filter(|time| *time != Timestamp::ZERO)
            .map(|time| Self(time.seconds))
    }

    /// Returns the seconds since `earlier`, or 0 if that is in the future.
    pub(crate) fn seconds_since(self, earlier: Self) -> u64 {
        u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0)
    }

    /// Returns the time since `earlier`.
    pub fn since(self, earlier: Self) -> Period {
        Period::rounded(self.seconds_since(earlier))
    }

    /// Formats the day in UTC, as in `2027-01-08`.
    pub(crate) fn date(self) -> String {
        self.to_rfc3339().chars().take(10).collect()
    }

    /// Formats the hour and the minute in UTC, as in `13:05`.
    pub(crate) fn time_of_day(self) -> String {
        self.to_rfc3339().chars().skip(11).take(5).collect()
    }

    fn to_rfc3339(self) -> String {
        Timestamp::from_seconds(self.0).to_rfc3339()
    }
}

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_rfc3339())
    }
}

/// A period in one unit. It is displayed in words, as in `12 days`.
#[derive(Clone, Copy)]
pub struct Period {
    count: u64,
    unit: &'static str,
}

impl Period {
    /// Rounds down to the largest unit that fits into `seconds` at least twice.
    pub(crate) fn rounded(seconds: u64) -> Self {
        let (length, unit) = [(DAY, "day"), (HOUR, "hour"), (MINUTE, "minute")]
            .into_iter()
            .find(|(length, _)| seconds >= 2 * length)
            .unwrap_or((1, "second"));
        let count = seconds / length;
        Self { count, unit }
    }

    /// Returns exactly `hours`, in days if possible.
    pub(crate) fn of_hours(hours: u32) -> Self {
        let (count, unit) = match u64::from(hours) {
            hours if hours.is_multiple_of(24) => (hours / 24, "day"),
            hours => (hours, "hour"),
        };
        Self { count, unit }
    }

    /// Formats the period as on a command line, as in `12d`.
    pub fn short(self) -> String {
        format!("{}{}", self.count, &self.unit[..1])
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = if self.count == 1 { "" } else { "s" };
        write!(f, "{} {}{plural}", self.count, self.unit)
    }
}
