//! Parses and formats command-line durations, with the syntax and the error messages of Go.

use keswick_base::text::duration::GoDuration;
use keswick_base::text::quoting::quote;

/// Parses the value of a duration flag.
///
/// # Errors
///
/// Returns the same message as Go's `time.ParseDuration`, because scripts may match the text.
pub(crate) fn parse(text: &str) -> Result<GoDuration, String> {
    GoDuration::parse(text).ok_or_else(|| parse_error_text(text))
}

/// Returns the error message for an invalid duration: missing unit, unknown unit or other syntax
/// error.
fn parse_error_text(text: &str) -> String {
    let is_number = |c: char| c.is_ascii_digit() || c == '.';
    let mut rest = text.trim_start_matches(['-', '+']);
    while rest.starts_with(|c: char| c.is_ascii_digit()) {
        let tail = rest.trim_start_matches(is_number);
        let unit = &tail[..tail.find(is_number).unwrap_or(tail.len())];
        if unit.is_empty() {
            return format!("time: missing unit in duration {}", quote(text));
        }
        if GoDuration::parse(&format!("1{unit}")).is_none() {
            return format!(
                "time: unknown unit {} in duration {}",
                quote(unit),
                quote(text)
            );
        }

        rest = &tail[unit.len()..];
    }

    format!("time: invalid duration {}", quote(text))
}

/// Formats nanoseconds as Go does: `0s`, `3ms`, `1.25s`. Saturates at about 292 years.
pub(crate) fn format(nanos: u64) -> String {
    GoDuration::from_nanos(i64::try_from(nanos).unwrap_or(i64::MAX)).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_errors_match_go() {
        for (text, message) in [
            ("10", "time: missing unit in duration \"10\""),
            ("1h10", "time: missing unit in duration \"1h10\""),
            ("foo", "time: invalid duration \"foo\""),
            ("", "time: invalid duration \"\""),
            ("1w", "time: unknown unit \"w\" in duration \"1w\""),
            ("9999999999h", "time: invalid duration \"9999999999h\""),
        ] {
            assert_eq!(parse(text), Err(message.to_owned()), "{text}");
        }
    }

    #[test]
    fn formatting_matches_go() {
        assert_eq!(format(0), "0s");
        assert_eq!(format(1_250_000_000), "1.25s");
        assert_eq!(format(u64::MAX), "2562047h47m16.854775807s");
    }
}
