//! Formats sizes and uptimes for display.

/// Formats an uptime in one or two units, always in the plural.
///
/// The days are rounded instead of truncated, so 36 hours become `2 days 12 hours`. This is kept
/// because scripts read the output.
pub fn uptime(seconds: u64) -> String {
    const MINUTE: u64 = 60;
    const HOUR: u64 = 60 * MINUTE;
    const DAY: u64 = 24 * HOUR;

    match seconds {
        s if s > DAY => format!(
            "{} days {} hours",
            div_round_ties_even(s, DAY),
            div_round_ties_even(s % DAY, HOUR)
        ),
        s if s > HOUR => format!("{} hours", div_round_ties_even(s, HOUR)),
        s if s > MINUTE => format!("{} minutes", div_round_ties_even(s, MINUTE)),
        s => format!("{s} seconds"),
    }
}

/// Returns `value / unit` rounded to the nearest integer, with ties to even.
fn div_round_ties_even(value: u64, unit: u64) -> u64 {
    let whole = value / unit;
    let rest = value % unit;
    let rounds_up = rest * 2 > unit || (rest * 2 == unit && whole % 2 == 1);
    whole + u64::from(rounds_up)
}

/// Formats a size in decimal units with one fractional digit.
///
/// As in MinIO KES, the fraction is rounded without carry, so a size just below `2.0MB` is shown as
/// `1.0MB`.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["B", "KB", "MB", "GB", "TB", "PB"];
    if bytes == 0 {
        return "0B".to_owned();
    }

    let mut unit = 1_u64;
    let mut index = 0;
    while index + 1 < UNITS.len() && bytes / unit >= 1000 {
        unit *= 1000;
        index += 1;
    }

    let tenths = div_round_ties_even((bytes % unit) * 10, unit) % 10;
    format!("{}.{tenths}{}", bytes / unit, UNITS[index])
}

/// Formats a server's use of a resource with `format`. The amount is zero if the server doesn't
/// measure it.
pub fn amount_or_unknown(amount: u64, format: fn(u64) -> String) -> String {
    match amount {
        0 => "unknown".to_owned(),
        amount => format(amount),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uptimes_are_rounded_like_minio_kes() {
        const HOUR: u64 = 3600;
        for (seconds, text) in [
            (0, "0 seconds"),
            (29, "29 seconds"),
            (60, "60 seconds"),
            (61, "1 minutes"),
            (HOUR, "60 minutes"),
            (HOUR + 1, "1 hours"),
            (24 * HOUR, "24 hours"),
            (36 * HOUR, "2 days 12 hours"),
            (25 * HOUR, "1 days 1 hours"),
        ] {
            assert_eq!(uptime(seconds), text);
        }
    }

    #[test]
    fn sizes_have_one_decimal_without_carry() {
        for (bytes, text) in [
            (0, "0B"),
            (5, "5.0B"),
            (999, "999.0B"),
            (1_000, "1.0KB"),
            (655_360, "655.4KB"),
            (1_970_000, "1.0MB"),
            (1_900_000, "1.9MB"),
            (2_622_464, "2.6MB"),
            (u64::MAX, "18446.7PB"),
        ] {
            assert_eq!(size(bytes), text);
        }
    }
}
