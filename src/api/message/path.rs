//! Cleans and percent-decodes request paths. The router redirects a path that is not clean.
//!
//! The rules are those of Go's `net/http` request multiplexer, because clients depend on its
//! redirects. Cleaning works on the encoded path, so an encoded dot is an ordinary character.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

/// Removes empty, `.` and `..` segments from the encoded `path`, and keeps a trailing slash.
/// Borrows `path` if it is already clean.
pub(crate) fn clean(path: &str) -> Cow<'_, str> {
    if is_clean(path) {
        return Cow::Borrowed(path);
    }

    let mut kept: Vec<&str> = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                kept.pop();
            }
            segment => kept.push(segment),
        }
    }

    let mut cleaned = String::with_capacity(path.len());
    for segment in &kept {
        cleaned.push('/');
        cleaned.push_str(segment);
    }
    if path.ends_with('/') || cleaned.is_empty() {
        cleaned.push('/');
    }

    Cow::Owned(cleaned)
}

/// Returns whether `path` starts with a slash and has no empty, `.` or `..` segment, apart from a
/// trailing slash.
///
/// Hot path: scans the bytes once, because splitting the path into segments costs several times as
/// much.
pub(crate) fn is_clean(path: &str) -> bool {
    let mut rest = path.as_bytes();
    while let [byte, after @ ..] = rest {
        // The patterns are, in order: an empty segment, `.` at the end or before a slash, and `..`
        // at the end or before a slash.
        if *byte == b'/'
            && let [b'/', ..] | [b'.'] | [b'.', b'/', ..] | [b'.', b'.'] | [b'.', b'.', b'/', ..] =
                after
        {
            return false;
        }
        rest = after;
    }

    path.starts_with('/')
}

/// Percent-decodes `text`. Returns `None` if an escape is malformed. Invalid UTF-8 becomes U+FFFD.
///
/// Hot path: doesn't allocate if `text` has no escapes.
pub(crate) fn decode(text: &str) -> Option<Cow<'_, str>> {
    if !text.contains('%') {
        return Some(Cow::Borrowed(text));
    }

    // The library keeps a malformed escape as it is.
    let is_escape = |rest: &str| {
        let digits = rest.as_bytes().first_chunk::<2>();
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    };
    let is_valid = text.split('%').skip(1).all(is_escape);
    is_valid.then(|| percent_decode_str(text).decode_utf8_lossy())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn paths_are_cleaned_as_in_go_net_http() {
        for (path, cleaned) in [
            ("/", "/"),
            ("//", "/"),
            ("/v1/key/create//", "/v1/key/create/"),
            ("/v1/key/create/x/..", "/v1/key/create"),
            ("/v1/key/create/./x", "/v1/key/create/x"),
            ("/../version", "/version"),
            ("/version/../v1/status", "/v1/status"),
            ("/v1/key/create/%2e%2e/x", "/v1/key/create/%2e%2e/x"),
            ("/versionx/..", "/"),
            ("", "/"),
        ] {
            assert_eq!(clean(path), cleaned, "{path}");
        }
    }

    #[test]
    fn decoding_refuses_malformed_escapes() {
        assert_eq!(decode("/a%2Fb").as_deref(), Some("/a/b"));
        assert_eq!(decode("/a%C3%A4").as_deref(), Some("/aä"));
        for bad in ["%", "%2", "%zz", "a%2"] {
            assert_eq!(decode(bad), None, "{bad}");
        }
    }

    proptest! {
        #[test]
        fn a_path_is_clean_if_all_its_segments_are(path in "[/.a]{0,8}") {
            let segments: Vec<&str> = path.split('/').skip(1).collect();
            let is_dot = |segment: &&str| matches!(*segment, "." | "..");
            let has_empty = segments.iter().rev().skip(1).any(|segment| segment.is_empty());
            let expected = path.starts_with('/') && !has_empty && !segments.iter().any(is_dot);
            prop_assert_eq!(is_clean(&path), expected);
        }

        #[test]
        fn cleaning_is_idempotent(path in "[/.a%0-9A-F-]{0,40}") {
            let once = clean(&path).into_owned();
            prop_assert!(once.starts_with('/'));
            prop_assert_eq!(clean(&once).into_owned(), once);
        }

        #[test]
        fn decoding_never_panics(path in ".{0,60}") {
            let _ = decode(&path);
        }
    }
}
