//! Formats file and connection errors in the style that operators know from MinIO KES.

use std::error::Error;
use std::io;
use std::path::Path;

/// Formats an error like `open keys/x: permission denied`: the operation, the path, and the
/// system's message without the error number.
pub fn describe(operation: &str, path: &Path, error: &io::Error) -> String {
    format!("{operation} {}: {}", path.display(), reason(error))
}

/// Returns the system's message for `error`, starting in lowercase and without the error number.
pub fn reason(error: &io::Error) -> String {
    strip_error_number(&error.to_string())
}

/// Lowercases the first letter of `text` and cuts it off at ` (os error N)`.
pub fn strip_error_number(text: &str) -> String {
    let text = match text.find(" (os error ") {
        Some(end) => &text[..end],
        None => text,
    };

    let mut chars = text.chars();
    match chars.next() {
        Some(first) => first.to_lowercase().chain(chars).collect(),
        None => String::new(),
    }
}

/// Returns the root cause of `error`, or `None` if it has no source. With HTTP clients, the outer
/// errors only say that a request to some address failed.
pub fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    let mut cause = error.source()?;
    while let Some(source) = cause.source() {
        cause = source;
    }
    Some(cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_root_cause_is_the_innermost_source() {
        let inner = io::Error::other("refused");
        assert!(root_cause(&inner).is_none());
        let outer = io::Error::other(WrappingError(inner));
        let cause = root_cause(&outer).map(ToString::to_string);
        assert_eq!(cause.as_deref(), Some("refused"));
    }

    /// An error that wraps another error.
    #[derive(Debug, thiserror::Error)]
    #[error("a request failed")]
    struct WrappingError(#[source] io::Error);

    #[test]
    fn texts_are_lower_case_and_without_numbers() {
        let error = std::fs::File::open("/nowhere/at/all").expect_err("no such file");
        assert_eq!(
            describe("open", Path::new("nofile"), &error),
            "open nofile: no such file or directory"
        );
    }
}
