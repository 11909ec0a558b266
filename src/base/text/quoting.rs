//! Quotes text for messages, shells and generated files.

/// A kind of shell for which commands are printed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shell {
    /// `sh`, bash and zsh.
    Posix,
    /// PowerShell, from version 5.1 on.
    PowerShell,
}

impl Shell {
    /// Quotes `text` as an argument, if it needs that.
    pub fn word(self, text: &str) -> String {
        // PowerShell reads a word that starts with a digit as a number, such as `1kb`.
        let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic())
            && text
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || r"/\._-:".contains(c));
        match self {
            Self::Posix => shell_word(text),
            Self::PowerShell if is_plain => text.to_owned(),
            Self::PowerShell => powershell_string(text),
        }
    }

    /// Returns the character that continues a command on the next line.
    pub fn continuation(self) -> char {
        match self {
            Self::Posix => '\\',
            Self::PowerShell => '`',
        }
    }
}

/// Quotes `text` for PowerShell, in which typographic quotes also end a string.
pub fn powershell_string(text: &str) -> String {
    let is_quote = |c| matches!(c, '\'' | '\u{2018}'..='\u{201b}');

    let mut quoted = String::from("'");
    for c in text.chars() {
        // A quote is escaped by doubling it.
        if is_quote(c) {
            quoted.push(c);
        }
        quoted.push(c);
    }
    quoted.push('\'');
    quoted
}

/// Quotes `text` for a POSIX shell, if it needs that.
pub fn shell_word(text: &str) -> String {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "/._-:,".contains(c);
    if text.chars().all(is_safe) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Quotes `text` like Go's `%q` does for printable text.
pub fn quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for c in text.chars() {
        match c {
            '"' => quoted.push_str("\\\""),
            '\\' => quoted.push_str("\\\\"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            c if c.is_ascii_control() => quoted.push_str(&format!("\\x{:02x}", u32::from(c))),
            c if c.is_control() => quoted.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => quoted.push(c),
        }
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn powershell_gets_each_word_as_text() {
        for (text, expected) in [
            (r"C:\keys\a.crt", r"C:\keys\a.crt"),
            ("1kb", "'1kb'"),
            ("a,b $c", "'a,b $c'"),
            ("it's Jo\u{2019}s", "'it''s Jo\u{2019}\u{2019}s'"),
            ("", "''"),
        ] {
            assert_eq!(Shell::PowerShell.word(text), expected);
        }
    }

    #[test]
    fn quotes_as_go_does() {
        assert_eq!(quote("a\"b\\c\n\u{1}"), "\"a\\\"b\\\\c\\n\\x01\"");
    }
}
