//! Keeps a secret out of messages if it was written where a path or a name belongs.

use crate::text::redaction::has_key_prefix;

/// Text that an error about a missing file shows instead of its path.
pub const HIDDEN_PATH: &str = "(hidden, because it looks like a secret; give the path of a file)";

/// Longest text after a dot that counts as a file extension. The last part of a JWT is longer.
const EXTENSION_BYTES_MAX: usize = 6;

/// Length from which a text may be a random token.
const TOKEN_BYTES_MIN: usize = 16;

/// Number of digits and capital letters from which a text looks random. File names have few.
const DIGITS_AND_CAPITALS_MIN: usize = 4;

/// Number of leading characters of a secret that a message shows.
const SHOWN_CHARS: usize = 6;

/// Returns whether `text`, which names no file, is more likely a token or a key than a path.
pub fn looks_like_secret(text: &str) -> bool {
    let has_extension = text
        .rsplit_once('.')
        .is_some_and(|(_, end)| end.len() <= EXTENSION_BYTES_MAX);
    let is_path = text.starts_with(['/', '.']) || has_extension;
    let digits_and_capitals = text
        .chars()
        .filter(|char| char.is_ascii_digit() || char.is_ascii_uppercase())
        .count();
    let looks_random =
        text.len() >= TOKEN_BYTES_MIN && digits_and_capitals >= DIGITS_AND_CAPITALS_MIN;

    let is_pem = text.contains("-----BEGIN");
    let is_padded_base64 = text.ends_with('=');
    has_key_prefix(text) || is_pem || is_padded_base64 || (looks_random && !is_path)
}

/// Returns `text`, or only its first characters if it looks like a secret that `redact_keys`
/// doesn't recognize.
pub fn shorten_secret(text: &str) -> String {
    if looks_like_secret(text) && !has_key_prefix(text) {
        text.chars().take(SHOWN_CHARS).chain(['…']).collect()
    } else {
        text.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_and_keys_differ_from_paths() {
        for secret in [
            "eyJhbGciOiJub25lIn0.eyJzdWIiOiJhIn0.c2lnbmF0dXJl",
            "3f2504e0-4f89-11d3-9a0c-0305e82c3301",
            "/k3v+a==",
            "-----BEGIN X",
        ] {
            assert!(!shorten_secret(secret).contains(secret), "{secret}");
        }
        for path in [
            "token",
            "secrets/kubernetes/token",
            "reviewer-20261231.token",
            "/run/3f2504e0-4f89/token",
        ] {
            assert!(!looks_like_secret(path), "{path}");
        }
    }
}
