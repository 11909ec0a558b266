//! Path patterns for policy rules. A pattern is either an exact path or a prefix followed by `*`;
//! globs are not supported.

use std::fmt;

/// The words that follow `/v1/key/` in the paths of a policy.
const KEY_OPERATIONS: &str = "create import describe list generate encrypt decrypt rewrap hmac \
    sign verify rotate schedule edit disable enable delete remove deleted restore purge";

/// A pattern that matches request paths.
///
/// `/v1/key/create/my*` matches every path that starts with `/v1/key/create/my`. The trailing `*`
/// matches any text, including slashes and the empty string. A pattern without a trailing `*`
/// matches only the identical path. The empty pattern matches nothing. All other characters are
/// literal, including a `*` that is not last.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Pattern(Box<str>);

impl Pattern {
    /// Returns whether the pattern matches `path`, which is percent-decoded and has a leading
    /// slash.
    ///
    /// Hot path: compares bytes and allocates nothing.
    pub fn matches(&self, path: impl AsRef<[u8]>) -> bool {
        let path = path.as_ref();
        match self.0.as_bytes() {
            [] => false,
            [prefix @ .., b'*'] => path.starts_with(prefix),
            exact => path == exact,
        }
    }

    /// Returns whether the pattern matches `path`, ignoring case in the key name that starts at
    /// byte offset `name_at`.
    ///
    /// Hot path with a case-insensitive keystore: allocates nothing.
    pub(crate) fn matches_ignoring_case(&self, path: &[u8], name_at: usize) -> bool {
        let (start, is_prefix) = match self.0.as_bytes() {
            [] => return false,
            [start @ .., b'*'] => (start, true),
            exact => (exact, false),
        };

        let Some((path_start, rest)) = path.split_at_checked(start.len()) else {
            return false;
        };

        let (fixed, name) = start.split_at(name_at.min(start.len()));
        (is_prefix || rest.is_empty())
            && path_start.starts_with(fixed)
            && path_start[fixed.len()..].eq_ignore_ascii_case(name)
    }

    /// Returns whether the pattern contains glob characters, which are literal here. MinIO KES
    /// treated them as wildcards until 2023-10, so the author probably expects the pattern to match
    /// more.
    pub fn looks_like_glob(&self) -> bool {
        // Whitespace after the `*` is a different mistake, not a glob.
        let trimmed = self.0.trim_end();
        let inner = trimmed.trim_suffix('*');
        inner.contains(['*', '?', '['])
    }

    /// Says what to write instead of this `deny` rule, which looks like a glob.
    pub fn deny_advice(&self) -> String {
        let name = self.0.strip_prefix("/v1/key/*/");
        match name.filter(|name| !Self::from(*name).looks_like_glob()) {
            Some(name) => {
                let rules = KEY_OPERATIONS
                    .split(' ')
                    .map(|verb| format!("/v1/key/{verb}/{name}"));
                let rules = rules.collect::<Vec<_>>().join(", ");
                format!("Delete the rule, which denies nothing, or write instead: {rules}")
            }
            None => "Delete the rule, which denies nothing, or write one for each path".to_owned(),
        }
    }

    /// Returns the pattern as it was written.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Pattern {
    fn from(pattern: &str) -> Self {
        Self(pattern.into())
    }
}

impl From<String> for Pattern {
    fn from(pattern: String) -> Self {
        Self(pattern.into_boxed_str())
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_at_the_end_is_a_prefix_and_everything_else_is_exact() {
        let table = [
            ("/v1/status", "/v1/status", true),
            ("/v1/status", "/v1/status/", false),
            ("/v1/status", "/v1/statusX", false),
            ("/v1/status*", "/v1/status", true),
            ("/v1/key/create/my*", "/v1/key/create/my", true),
            ("/v1/key/create/*", "/v1/key/create/a/b", true),
            ("/v1/key/create/*", "/v1/key/create", false),
            ("/v1/key/*", "/v1/key/delete/x", true),
            ("/v1/key/*/my-key", "/v1/key/create/my-key", false),
            ("/v1/key/*/my-key", "/v1/key/*/my-key", true),
            ("/v1/key/create/my-ke?", "/v1/key/create/my-key", false),
            ("/v1/key/create/[a-z]*", "/v1/key/create/abc", false),
            ("/v1/key/create/a**", "/v1/key/create/ab", false),
            ("/v1/key/create/a**", "/v1/key/create/a*b", true),
            ("*", "/version", true),
            ("/*", "/version", true),
            ("v1/status", "/v1/status", false),
            ("", "", false),
            ("", "/", false),
        ];

        for (pattern, path, expected) in table {
            assert_eq!(
                Pattern::from(pattern).matches(path),
                expected,
                "{pattern} {path}"
            );
        }
    }

    #[test]
    fn only_the_case_of_the_name_is_ignored() {
        let name_at = "/v1/key/hmac/".len();
        for (pattern, path, expected) in [
            ("/v1/key/hmac/My-Key", "/v1/key/hmac/my-KEY", true),
            ("/v1/key/hmac/my-key", "/v1/key/hmac/MY-KEY2", false),
            ("/v1/key/hmac/my-key2", "/v1/key/hmac/MY-KEY", false),
            ("/v1/key/hmac/my*", "/v1/key/hmac/MY-KEY", true),
            ("/v1/key/hmac/MY*", "/v1/key/hmac/m", false),
            ("/v1/key/*", "/v1/key/hmac/KEY", true),
            ("/v1/KEY/*", "/v1/key/hmac/KEY", false),
            ("/v1/key/HMAC/key", "/v1/key/hmac/key", false),
            ("*", "/v1/key/hmac/KEY", true),
            ("", "/v1/key/hmac/KEY", false),
        ] {
            let matches = Pattern::from(pattern).matches_ignoring_case(path.as_bytes(), name_at);
            assert_eq!(matches, expected, "{pattern} {path}");
        }
    }

    #[test]
    fn a_pattern_is_shown_as_it_was_written() {
        for text in ["/v1/key/create/my*", "", "/v1/\u{e4}"] {
            assert_eq!(Pattern::from(text).to_string(), text);
        }
    }

    #[test]
    fn old_globs_are_recognized() {
        for pattern in ["/v1/key/*/x", "/v1/ke?", "/v1/key/[a-z]*", "/v1/a**"] {
            assert!(Pattern::from(pattern).looks_like_glob(), "{pattern}");
        }
        for pattern in ["", "*", "/v1/key/*", "/v1/key/* ", "/v1/status"] {
            assert!(!Pattern::from(pattern).looks_like_glob(), "{pattern}");
        }
    }
}
