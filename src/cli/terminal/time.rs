//! Formats the RFC 3339 timestamps that servers send, for command output.
//!
//! A terminal always gets UTC, with the name of the zone: `2026-11-22 01:02:15 UTC`. A pipe keeps
//! the format that scripts expect, which names no zone. There, some commands print the time in the
//! server's zone, and others in the local zone.

use std::io::{self, IsTerminal as _};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use keswick_base::text::printable::escape_for_display;

/// Timestamp that servers send for an unknown time.
const UNKNOWN: &str = "0001-01-01T00:00:00Z";

/// Returns whether a timestamp is set, meaning it is neither empty nor the "unknown time"
/// placeholder.
pub(crate) fn is_known(rfc3339: &str) -> bool {
    rfc3339 != UNKNOWN && !rfc3339.is_empty()
}

/// Returns the text that follows each time, which is empty for a pipe.
pub(crate) fn zone_suffix() -> &'static str {
    // Unit tests must not depend on where their output goes.
    if io::stdout().is_terminal() && !cfg!(test) {
        " UTC"
    } else {
        ""
    }
}

/// Returns the width of a column with dates and times.
pub(crate) fn column_width() -> usize {
    "2026-11-22 01:02:15".len() + zone_suffix().len()
}

/// Formats the date and time: in the server's zone for a pipe, and in UTC for a terminal.
pub(crate) fn format_in_server_zone(rfc3339: &str) -> String {
    for_terminal(rfc3339).unwrap_or_else(|| as_sent(rfc3339))
}

/// Formats the time like [`format_in_server_zone`], but without the date.
pub(crate) fn time_of_day_in_server_zone(rfc3339: &str) -> String {
    let date_width = "2026-11-22 ".len();
    format_in_server_zone(rfc3339)
        .chars()
        .skip(date_width)
        .collect()
}

/// Formats the date and time: in the local zone for a pipe, and in UTC for a terminal.
pub(crate) fn format_in_local_zone(rfc3339: &str) -> String {
    for_terminal(rfc3339).unwrap_or_else(|| format_in_zone(rfc3339, TimeZone::system()))
}

/// Formats the time in UTC, with the zone. Returns `None` if the output is a pipe.
fn for_terminal(rfc3339: &str) -> Option<String> {
    let suffix = zone_suffix();
    (!suffix.is_empty()).then(|| format_in_zone(rfc3339, TimeZone::UTC) + suffix)
}

/// Cuts the date and the time of day out of the text, without converting the zone.
fn as_sent(rfc3339: &str) -> String {
    let date = rfc3339.get(..10).unwrap_or_default();
    let time = rfc3339.get(11..19).unwrap_or_default();
    escape_for_display(&format!("{date} {time}")).into_owned()
}

fn format_in_zone(rfc3339: &str, zone: TimeZone) -> String {
    match rfc3339.parse::<Timestamp>() {
        Ok(time) => time
            .to_zoned_datetime(zone)
            .strftime("%Y-%m-%d %H:%M:%S")
            .to_string(),
        Err(_) => as_sent(rfc3339),
    }
}

/// Formats a number of hours for display. Exactly one day, and two or more days, are shown in whole
/// days.
pub(crate) fn format_hours(hours: u64) -> String {
    match (hours / 24, hours % 24) {
        (0, 1) => "1 hour".to_owned(),
        (0, hours) => format!("{hours} hours"),
        (1, 0) => "1 day".to_owned(),
        (1, _) => format!("{hours} hours"),
        (days, _) => format!("{days} days"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: &str = "2026-11-22T01:02:15.765870131+02:00";

    #[test]
    fn hours_are_formatted_as_days() {
        let texts = [0, 1, 23, 24, 30, 48, 720, 721].map(format_hours);
        let expected = [
            "0 hours", "1 hour", "23 hours", "1 day", "30 hours", "2 days", "30 days", "30 days",
        ];
        assert_eq!(texts, expected);
    }

    #[test]
    fn times_have_no_zone_and_no_fraction() {
        assert_eq!(format_in_server_zone(TIME), "2026-11-22 01:02:15");
        assert_eq!(time_of_day_in_server_zone(TIME), "01:02:15");
        assert_eq!(format_in_zone(TIME, TimeZone::UTC), "2026-11-21 23:02:15");
        let east = TimeZone::fixed(jiff::tz::offset(9));
        assert_eq!(format_in_zone(TIME, east), "2026-11-22 08:02:15");
    }

    #[test]
    fn malformed_timestamps_are_tolerated() {
        assert_eq!(format_in_server_zone("é"), " ");
        assert_eq!(format_in_local_zone("yesterday"), " ");
        assert!(!is_known("0001-01-01T00:00:00Z") && !is_known("") && is_known(TIME));
    }
}
