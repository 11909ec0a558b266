//! Detects characters that are invisible or resemble YAML syntax. Text copied from web pages and
//! chats often contains them.

use keswick_base::text::printable::is_deceptive;
use keswick_base::text::user_input;

/// Maximum number of hints about look-alike characters. Further hints would only repeat the same
/// cause.
const HINTS_MAX: usize = 3;

/// Returns hints for the first few lines that contain a look-alike character, ignoring comments.
/// Such characters may explain why `text` is invalid.
pub(crate) fn look_alike_hints(text: &str) -> Vec<String> {
    let hints = text.lines().zip(1..).filter_map(|(line, number)| {
        let content = line.split('#').next()?;
        let (code, advice) = content
            .chars()
            .find_map(|char| Some((u32::from(char), advice(char)?)))?;
        Some(format!(
            "line {number}: the character U+{code:04X} {advice}"
        ))
    });
    hints.take(HINTS_MAX).collect()
}

fn advice(char: char) -> Option<&'static str> {
    match char {
        _ if char.is_ascii() => None,
        '\u{ff1a}' => Some("is not a colon; replace it with ':'"),
        _ if char.is_whitespace() => Some("is not a space; replace it with one"),
        _ if user_input::is_quote(char) => Some("is not a quote of YAML; replace it with '\"'"),
        _ if is_deceptive(char) => Some("is invisible; remove it"),
        _ => None,
    }
}
