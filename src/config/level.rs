//! Log levels. As in Go's `slog` package, a level is an integer, and four levels have names.

use std::fmt;

/// Severity of a log record. A record is written if its level is at least the configured level.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LogLevel(pub i32);

/// Error for a string that is not a log level.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{0}' is not a log level; use debug, info, warn, error, on, off or a number")]
pub struct LevelError(String);

impl LogLevel {
    /// Details for troubleshooting.
    pub const DEBUG: Self = Self(-4);
    /// Events of normal operation.
    pub const INFO: Self = Self(0);
    /// Conditions that may become a problem.
    pub const WARN: Self = Self(4);
    /// Failed operations.
    pub const ERROR: Self = Self(8);
    /// Disables logging. No log record has a level this high.
    pub(crate) const OFF: Self = Self(9);

    /// Parses `on`, `off`, an integer, or one of `debug`, `info`, `warn` and `error` with an
    /// optional `+<n>`. Case is ignored, and an empty string means INFO.
    ///
    /// Booleans are accepted as well, because tools that write YAML turn `on` into `true`.
    ///
    /// # Errors
    ///
    /// `LevelError` if `text` has none of these forms.
    pub fn parse(text: &str) -> Result<Self, LevelError> {
        let text = text.trim();
        Self::parse_uppercase(&text.to_uppercase()).ok_or_else(|| LevelError(text.to_owned()))
    }

    fn parse_uppercase(text: &str) -> Option<Self> {
        match text {
            "" | "ON" | "TRUE" | "YES" => return Some(Self::INFO),
            "OFF" | "FALSE" | "NO" => return Some(Self::OFF),
            _ => {}
        }

        for (name, level) in [
            ("DEBUG", Self::DEBUG),
            ("INFO", Self::INFO),
            ("WARN", Self::WARN),
            ("ERROR", Self::ERROR),
        ] {
            let Some(rest) = text.strip_prefix(name) else {
                continue;
            };
            if rest.is_empty() {
                return Some(level);
            }

            let offset = parse_integer(rest.trim_start().strip_prefix('+')?)?;
            return Some(Self(level.0.saturating_add(offset)));
        }

        parse_integer(text).map(Self)
    }
}

/// Parses an integer like Go's `strconv.Atoi`, and clamps it to 32 bits. Clamping is harmless
/// because no log record has such an extreme level.
fn parse_integer(text: &str) -> Option<i32> {
    let wide: i64 = text.parse().ok()?;
    Some(i32::try_from(wide).unwrap_or(if wide < 0 { i32::MIN } else { i32::MAX }))
}

/// Formats the level as a name plus an offset, such as `INFO`, `ERROR+1` or `DEBUG-96`.
impl fmt::Display for LogLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, base) = match self.0 {
            ..0 => ("DEBUG", Self::DEBUG),
            0..4 => ("INFO", Self::INFO),
            4..8 => ("WARN", Self::WARN),
            8.. => ("ERROR", Self::ERROR),
        };

        match i64::from(self.0) - i64::from(base.0) {
            0 => f.write_str(name),
            distance => write!(f, "{name}{distance:+}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_parse_from_names_offsets_and_integers() {
        let table = [
            ("", "INFO"),
            ("  on ", "INFO"),
            ("true", "INFO"),
            ("Yes", "INFO"),
            ("Off", "ERROR+1"),
            ("FALSE", "ERROR+1"),
            ("no", "ERROR+1"),
            ("debug", "DEBUG"),
            ("info", "INFO"),
            ("Warn", "WARN"),
            ("error", "ERROR"),
            ("WARN+2", "WARN+2"),
            ("info+1", "INFO+1"),
            ("INFO  +4", "WARN"),
            ("4", "WARN"),
            ("-4", "DEBUG"),
            ("+5", "WARN+1"),
            ("-100", "DEBUG-96"),
            ("-3", "DEBUG+1"),
        ];

        for (text, expected) in table {
            let level = LogLevel::parse(text).expect(text);
            assert_eq!(level.to_string(), expected, "{text}");
        }

        assert_eq!(LogLevel::parse("9999999999"), Ok(LogLevel(i32::MAX)));
    }

    #[test]
    fn an_invalid_level_is_reported() {
        for text in [
            "WARN-1",
            "errors",
            "INFORM",
            "DEBUG+x",
            "INFO+ 1",
            "foo",
            "5.0",
            "99999999999999999999",
        ] {
            let error = LogLevel::parse(&format!(" {text} ")).expect_err(text);
            let expected = format!(
                "'{text}' is not a log level; use debug, info, warn, error, on, off or a number"
            );
            assert_eq!(error.to_string(), expected);
        }
    }
}
