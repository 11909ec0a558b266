//! Cleans up values that users type or paste. `docker run --env-file` keeps quotes, and pasting
//! adds whitespace.

use crate::text::printable::is_deceptive;

/// Trims whitespace, quotes and invisible characters from both ends of `text`.
pub fn trim_input(text: &str) -> &str {
    text.trim_matches(|char: char| char.is_whitespace() || is_quote(char) || is_deceptive(char))
}

/// Returns whether `char` is a quote, including the typographic quotes that editors and chat
/// programs substitute.
pub fn is_quote(char: char) -> bool {
    matches!(char, '"' | '\'' | '`' | '“' | '”' | '„' | '‘' | '’' | '‚')
}

/// Splits a comma-separated list and trims each part with [`trim_input`]. Skips empty parts.
pub fn split_list(list: &str) -> impl Iterator<Item = &str> {
    list.split(',')
        .map(trim_input)
        .filter(|part| !part.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn surrounding_whitespace_and_quotes_are_trimmed() {
        for text in [
            "a b",
            " a b\r\n",
            "\"a b\"",
            "'a b'",
            "`a b`",
            "\" a b\" ",
            "\u{feff}a b",
            "“a b”",
            "\u{200b}a b",
        ] {
            assert_eq!(trim_input(text), "a b", "{text:?}");
        }
        assert_eq!(trim_input("it's"), "it's");
        assert_eq!(trim_input(" \"\" "), "");
    }

    #[test]
    fn lists_have_no_empty_parts() {
        let list = |text| split_list(text).collect::<Vec<_>>();
        for text in ["a,b", ",a,, b ,", "\"a,b\"", "'a', 'b'", " a\n,\"b\","] {
            assert_eq!(list(text), ["a", "b"], "{text:?}");
        }
        for text in ["", " , ", "\"\""] {
            assert_eq!(list(text), [""; 0], "{text:?}");
        }
    }
}
