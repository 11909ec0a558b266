//! Shell patterns for key names: `*`, `?`, `[abc]`, `[a-z]`, `[^a-z]`, and `\` as the escape
//! character.

/// A parsed pattern.
pub(crate) struct Glob(Vec<Token>);

enum Token {
    /// Any number of characters.
    Any,
    /// Exactly one character.
    One,
    /// A literal character.
    Char(char),
    /// One character inside the ranges, or outside of them if `negated` is set.
    Class {
        negated: bool,
        ranges: Vec<(char, char)>,
    },
}

/// The pattern is incomplete or contains an empty character class.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("syntax error in pattern")]
pub(crate) struct BadPattern;

impl Glob {
    /// Parses `pattern`.
    ///
    /// # Errors
    ///
    /// [`BadPattern`] if a character class is empty or not closed, or if the pattern ends in `\`.
    pub(crate) fn parse(pattern: &str) -> Result<Self, BadPattern> {
        let mut tokens = Vec::new();
        let mut chars = pattern.chars().peekable();
        while let Some(c) = chars.next() {
            tokens.push(match c {
                '*' => Token::Any,
                '?' => Token::One,
                '\\' => Token::Char(chars.next().ok_or(BadPattern)?),
                '[' => {
                    let negated = chars.next_if_eq(&'^').is_some();
                    let mut ranges = Vec::new();
                    // A class needs at least one range, so `class_char` rejects a `]` at its start.
                    while ranges.is_empty() || chars.next_if_eq(&']').is_none() {
                        let low = class_char(&mut chars)?;
                        let is_range = chars.next_if_eq(&'-').is_some();
                        let high = if is_range {
                            class_char(&mut chars)?
                        } else {
                            low
                        };
                        ranges.push((low, high));
                    }
                    Token::Class { negated, ranges }
                }
                c => Token::Char(c),
            });
        }
        Ok(Self(tokens))
    }

    /// Returns whether the pattern matches every name.
    pub(crate) fn matches_everything(&self) -> bool {
        !self.0.is_empty() && self.0.iter().all(|token| matches!(token, Token::Any))
    }

    /// Returns whether the pattern matches the whole of `name`.
    pub(crate) fn matches(&self, name: &str) -> bool {
        let name: Vec<char> = name.chars().collect();
        let mut token = 0;
        let mut position = 0;
        // After a mismatch, the last `*` consumes one more character. This holds the index of the
        // token after that `*`, and the position in the name up to which the `*` has matched.
        let mut retry = None;

        loop {
            match (self.0.get(token), name.get(position)) {
                (None, None) => return true,
                (Some(Token::Any), _) => {
                    retry = Some((token + 1, position));
                    token += 1;
                }
                (Some(pattern_token), Some(&c)) if pattern_token.matches_char(c) => {
                    token += 1;
                    position += 1;
                }
                _ => match retry {
                    Some((token_after_star, star_end)) if star_end < name.len() => {
                        retry = Some((token_after_star, star_end + 1));
                        token = token_after_star;
                        position = star_end + 1;
                    }
                    _ => return false,
                },
            }
        }
    }

    /// Returns the literal prefix of all matching names, so that a keystore can list only names
    /// with this prefix.
    pub(crate) fn prefix(&self) -> String {
        self.0
            .iter()
            .map_while(|token| match token {
                Token::Char(c) => Some(*c),
                Token::Any | Token::One | Token::Class { .. } => None,
            })
            .collect()
    }
}

impl Token {
    fn matches_char(&self, c: char) -> bool {
        match self {
            // `Glob::matches` handles `*` itself, and never passes it here.
            Self::Any => false,
            Self::One => true,
            Self::Char(wanted) => *wanted == c,
            Self::Class { negated, ranges } => {
                ranges.iter().any(|(low, high)| (*low..=*high).contains(&c)) != *negated
            }
        }
    }
}

/// Reads one character of a character class. `]` and `-` must be escaped with `\`.
fn class_char(chars: &mut impl Iterator<Item = char>) -> Result<char, BadPattern> {
    match chars.next() {
        None | Some(']' | '-') => Err(BadPattern),
        Some('\\') => chars.next().ok_or(BadPattern),
        Some(c) => Ok(c),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_as_a_shell_does() {
        for (pattern, matching, not_matching) in [
            ("*", &["", "a", "my-key"][..], &[][..]),
            ("my*", &["my", "my-key"], &["m", "amy"]),
            ("*-key", &["my-key", "-key", "a-key-key"], &["my-keys"]),
            ("a*b*c", &["abc", "axbxbxc"], &["acb", "abcd"]),
            ("k?y", &["key", "k-y"], &["ky", "keey"]),
            ("k[a-c1]", &["ka", "kc", "k1"], &["kd", "k", "k-"]),
            ("k[^a-c]", &["kd", "k1"], &["ka", "k"]),
            ("a\\*", &["a*"], &["ab"]),
            ("", &[""], &["a"]),
        ] {
            let glob = Glob::parse(pattern).expect(pattern);
            for name in matching {
                assert!(glob.matches(name), "{pattern} {name}");
            }
            for name in not_matching {
                assert!(!glob.matches(name), "{pattern} {name}");
            }
        }
    }

    #[test]
    fn unfinished_patterns_are_refused() {
        for pattern in ["[", "[a", "[]", "[^]", "[a-]", "a\\", "[-a]"] {
            assert_eq!(Glob::parse(pattern).err(), Some(BadPattern), "{pattern}");
        }
    }

    #[test]
    fn the_prefix_is_what_all_matches_begin_with() {
        for (pattern, prefix) in [
            ("my-*", "my-"),
            ("*", ""),
            ("key", "key"),
            ("a\\*b?c", "a*b"),
        ] {
            assert_eq!(Glob::parse(pattern).expect(pattern).prefix(), prefix);
        }
    }

    #[test]
    fn a_pattern_with_many_stars_matches_quickly() {
        let glob = Glob::parse(&"*a".repeat(40)).expect("a pattern");
        assert!(!glob.matches(&format!("{}b", "a".repeat(80))));
    }
}
