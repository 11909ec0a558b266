//! Escapes user-supplied text for display, so that it can't control a terminal or mislead a reader.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::path::Path;

/// Returns the first `bytes_max` bytes of `text`, or fewer if that would split a character.
pub fn truncate(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

/// Returns whether `char` is a control character, changes the text direction, or is invisible.
pub fn is_deceptive(char: char) -> bool {
    char.is_control()
        || matches!(
            char,
            '\u{ad}' // soft hyphen
                | '\u{61c}' // Arabic letter mark
                | '\u{180e}' // Mongolian vowel separator
                | '\u{200b}'..='\u{200f}' // zero-width characters and direction marks
                | '\u{2028}'..='\u{202e}' // line separators and direction overrides
                | '\u{2060}'..='\u{206f}' // invisible operators and direction isolates
                | '\u{feff}' // byte-order mark
                | '\u{fff9}'..='\u{fffb}' // annotation marks
                | '\u{e0000}'..='\u{e007f}' // tags
        )
}

/// Returns `text` with control and invisible characters escaped, such as `\u{1b}`.
pub fn escape_for_display(text: &str) -> Cow<'_, str> {
    escape_with(text, is_deceptive, |out, char| {
        // Writing to a String cannot fail.
        let _ = write!(out, "{}", char.escape_unicode());
    })
}

/// Returns `path` with control and invisible characters escaped.
pub fn escape_path(path: &Path) -> String {
    escape_for_display(&path.to_string_lossy()).into_owned()
}

/// Returns `text` with control and invisible characters escaped, except for newlines and tabs.
pub fn escape_lines_for_display(text: &str) -> Cow<'_, str> {
    let is_escaped = |char| is_deceptive(char) && !matches!(char, '\n' | '\t');
    escape_with(text, is_escaped, |out, char| {
        let _ = write!(out, "{}", char.escape_unicode());
    })
}

/// Returns the JSON document `json` with control and invisible characters escaped, such as
/// `\u202e`. Its values are unchanged.
pub fn escape_json_for_display(json: &str) -> Cow<'_, str> {
    // Skip ASCII control characters: JSON encoders already escape them in strings, and newlines
    // between values must stay.
    let is_escaped = |char| is_deceptive(char) && char > ' ';
    escape_with(json, is_escaped, |out, char| {
        for unit in char.encode_utf16(&mut [0; 2]) {
            let _ = write!(out, "\\u{unit:04x}");
        }
    })
}

fn escape_with(
    text: &str,
    is_escaped: impl Fn(char) -> bool,
    escape: impl Fn(&mut String, char),
) -> Cow<'_, str> {
    if !text.contains(&is_escaped) {
        return Cow::Borrowed(text);
    }

    let mut out = String::with_capacity(text.len() + 16);
    for char in text.chars() {
        if is_escaped(char) {
            escape(&mut out, char);
        } else {
            out.push(char);
        }
    }
    Cow::Owned(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_and_invisible_characters_are_escaped() {
        for (text, expected) in [
            ("/v1/key/create/my-*", "/v1/key/create/my-*"),
            ("ä ß 鍵 🔑", "ä ß 鍵 🔑"),
            ("a\u{1b}[1A\u{1b}[2K", "a\\u{1b}[1A\\u{1b}[2K"),
            ("a\nb\t\u{7f}\u{85}", "a\\u{a}b\\u{9}\\u{7f}\\u{85}"),
            ("\u{202e}\u{2066}\u{200b}", "\\u{202e}\\u{2066}\\u{200b}"),
            ("\u{feff}\u{e0041}", "\\u{feff}\\u{e0041}"),
        ] {
            assert_eq!(escape_for_display(text), expected);
        }
        assert_eq!(
            escape_lines_for_display("a\n\tb\r\u{1b}"),
            "a\n\tb\\u{d}\\u{1b}"
        );
    }

    #[test]
    fn json_keeps_its_values() {
        let value = serde_json::json!({"a\u{202e}": ["\u{1b}\u{7f}\u{85}\n", "ä\u{e0041}🔑"]});
        let json = serde_json::to_string_pretty(&value).expect("JSON");
        let escaped = escape_json_for_display(&json);
        let is_raw = |char| is_deceptive(char) && char != '\n';
        assert!(!escaped.contains(is_raw), "{escaped}");
        let parsed: serde_json::Value = serde_json::from_str(&escaped).expect("JSON");
        assert_eq!(parsed, value);
        assert_eq!(
            escape_json_for_display("{\n  \"a\": \"ä\"\n}"),
            "{\n  \"a\": \"ä\"\n}"
        );
    }
}
