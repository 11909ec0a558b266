//! Removes secrets from text that is displayed or logged: credentials in URLs, and keys that users
//! enter by mistake instead of a name.

use std::borrow::Cow;

/// Maximum length of a redacted text, in characters.
const CHARS_MAX: usize = 500;

/// Returns `text` as one line of limited length. Removes user, password, query and fragment from
/// all URLs.
pub fn redact_urls(text: &str) -> String {
    let mut output = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(index) = rest.find("://") {
        let (before, url) = rest.split_at(index + 3);
        output.push_str(before);

        let (url, after) = url.split_at(url_length(url));
        output.push_str(&redact_url(url));
        rest = after;
    }
    output.push_str(rest);

    output
        .chars()
        .take(CHARS_MAX)
        .map(|char| if char.is_control() { ' ' } else { char })
        .collect()
}

/// Returns the length of the URL at the start of `text`, which begins after the URL's `://`.
fn url_length(text: &str) -> usize {
    let is_end = |char: char| char.is_whitespace() || matches!(char, '"' | '`' | '<' | '>');
    let end = text.find(is_end).unwrap_or(text.len());

    // An apostrophe ends a quoted URL, but can also be part of a password. Therefore look for one
    // only after the credentials.
    let host_start = text[..end].rfind('@').unwrap_or(0);
    text[host_start..end]
        .find('\'')
        .map_or(end, |index| host_start + index)
}

/// Prefix of an API key in text form. The parser also accepts API keys without it.
pub const API_KEY_PREFIX: &str = "kes:v1:";

/// Prefix of a root key in text form.
pub const ROOT_KEY_PREFIX: &str = "kes:root:v1:";

/// Prefix of a root key share in text form.
pub const KEY_SHARE_PREFIX: &str = "kes:share:v1:";

/// Prefix of a join secret in text form.
pub const JOIN_SECRET_PREFIX: &str = "kes:join:v1:";

/// Prefix of a node key in text form.
pub const NODE_KEY_PREFIX: &str = "kes:node:v1:";

/// Prefix of a child token of the Vault transit API.
pub const CHILD_TOKEN_PREFIX: &str = "kes:token:v1:";

/// Prefix of the token that a login with a JWT returns.
pub const LOGIN_TOKEN_PREFIX: &str = "kes:login:v1:";

/// Prefix of a recovery key, which is an identity of the program `age`.
pub const RECOVERY_KEY_PREFIX: &str = "AGE-SECRET-KEY-";

/// Text with which all [`KEY_PREFIXES`] but that of a recovery key start.
const COMMON_PREFIX: &str = "kes:";

const KEY_PREFIXES: [&str; 8] = [
    RECOVERY_KEY_PREFIX,
    API_KEY_PREFIX,
    CHILD_TOKEN_PREFIX,
    LOGIN_TOKEN_PREFIX,
    ROOT_KEY_PREFIX,
    KEY_SHARE_PREFIX,
    JOIN_SECRET_PREFIX,
    NODE_KEY_PREFIX,
];

/// Returns whether `text` starts with the prefix of a secret, such as an API key or a root key. The
/// rest of the text is not validated.
pub fn has_key_prefix(text: &str) -> bool {
    KEY_PREFIXES.iter().any(|prefix| text.starts_with(prefix))
}

/// Replaces the secret part of each key in `text` that has a known prefix, as in `kes:v1:…`.
pub fn redact_keys(text: &str) -> Cow<'_, str> {
    // Fast path: most texts contain no key.
    if !text.contains(COMMON_PREFIX) && !text.contains(RECOVERY_KEY_PREFIX) {
        return Cow::Borrowed(text);
    }

    let mut output = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(start) = find_prefix(rest) {
        let key_prefix = KEY_PREFIXES
            .into_iter()
            .find(|prefix| rest[start..].starts_with(*prefix));

        // Keep the text up to the end of the prefix.
        let (visible, after) = rest.split_at(start + key_prefix.unwrap_or(COMMON_PREFIX).len());
        output.push_str(visible);
        rest = after;

        // Replace the secret that follows the prefix of a key.
        if key_prefix.is_some() && rest.starts_with(is_key_char) {
            output.push('…');
            rest = rest.trim_start_matches(is_key_char);
        }
    }
    output.push_str(rest);

    Cow::Owned(output)
}

/// Returns the first position in `text` at which a key may start.
fn find_prefix(text: &str) -> Option<usize> {
    let common = text.find(COMMON_PREFIX);
    text[..common.unwrap_or(text.len())]
        .find(RECOVERY_KEY_PREFIX)
        .or(common)
}

/// Like [`redact_keys`], for a name or a request path. Also replaces a 256-bit key in base64 at its
/// end, which a user has typed in the place of a name.
pub fn redact_name(text: &str) -> Cow<'_, str> {
    let redacted = redact_keys(text);
    match text_before_base64_key(&redacted) {
        Some(start) => Cow::Owned(format!("{start}…")),
        None => redacted,
    }
}

/// Returns what precedes the 256-bit key in base64 with which `text` ends, or `None` if it ends
/// with no such key. The key's padding may be percent-encoded.
fn text_before_base64_key(text: &str) -> Option<&str> {
    // Length of 32 bytes in base64, without the padding.
    const KEY_CHARACTERS: usize = 43;

    let unpadded = text
        .strip_suffix('=')
        .or_else(|| text.strip_suffix("%3D"))?;
    let key_start = unpadded.len().checked_sub(KEY_CHARACTERS)?;
    let (start, key) = unpadded.split_at_checked(key_start)?;
    key.chars().all(is_key_char).then_some(start)
}

/// Returns whether `char` can occur in an encoded key: any base64 alphabet, possibly
/// percent-encoded.
fn is_key_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || matches!(char, '+' | '/' | '-' | '_' | '=' | '%')
}

/// Removes the credentials, query and fragment from a URL that is given without its scheme. A
/// trailing colon is treated as punctuation and kept.
fn redact_url(url: &str) -> String {
    if may_have_query_in_password(url) {
        return "…".to_owned();
    }

    let (url, ending) = match url.find(['?', '#']) {
        // A trailing colon could be part of the query, but is assumed to be punctuation.
        Some(index) => (&url[..index], if url.ends_with(':') { ":" } else { "" }),
        None => (url, ""),
    };

    let path_start = url.find('/').unwrap_or(url.len());
    let host_start = match url[..path_start].rfind('@') {
        Some(index) => index + 1,
        // The password may contain a slash.
        None => url.rfind('@').map_or(0, |index| index + 1),
    };
    format!("{}{ending}", &url[host_start..])
}

/// Returns whether the first `?` or `#` of `url` may be part of a password, as in `me:a?b@host`.
/// The host is then unknown, because `host:1?b@c` has the same form.
fn may_have_query_in_password(url: &str) -> bool {
    url.split_once(['?', '#'])
        .is_some_and(|(before, after)| before.contains(':') && after.contains('@'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_redacted_at_any_position() {
        const KEY: &str = "AD9E7FSYWrMD+VjhI6q545cYT9YOyFxZb7UnjEepYDRc";
        for (text, expected) in [
            ("policy 'kes:v1:KEY' is wrong", "policy 'kes:v1:…' is wrong"),
            (
                "/v1/identity/describe/kes:v1:KEY",
                "/v1/identity/describe/kes:v1:…",
            ),
            ("kes:root:v1:a_-b=, kes:v1:KEY", "kes:root:v1:…, kes:v1:…"),
            ("kes:kes:v1:KEY kes:", "kes:kes:v1:… kes:"),
            (
                "it must begin with 'kes:root:v1:'",
                "it must begin with 'kes:root:v1:'",
            ),
            ("kes: invalid API key", "kes: invalid API key"),
            ("kes:v1:ä", "kes:v1:ä"),
            ("", ""),
        ] {
            let (text, is_plain) = (text.replace("KEY", KEY), text == expected);
            assert_eq!(redact_keys(&text), expected);
            assert!(is_plain || !redact_keys(&text).contains(KEY));
        }
        assert_eq!(
            redact_keys("AGE-SECRET-KEY-1QQ kes:v1:abc"),
            "AGE-SECRET-KEY-… kes:v1:…"
        );
        assert!(has_key_prefix("kes:v1:") && has_key_prefix("kes:root:v1:x"));
        assert!(!has_key_prefix("my-key") && !has_key_prefix(" kes:v1:"));
    }

    #[test]
    fn a_bare_key_is_redacted_after_a_key_with_a_prefix() {
        let bare_key = format!("{}=", "A".repeat(43));
        let text = format!("kes:v1:abc {bare_key}");
        assert_eq!(redact_name(&text), "kes:v1:… …");
    }

    #[test]
    fn urls_keep_scheme_host_and_path() {
        for (text, expected) in [
            ("open /keys/a: no such file", "open /keys/a: no such file"),
            (
                "https://h:1, https://i/b: reset",
                "https://h:1, https://i/b: reset",
            ),
            ("https://me:pw@h/p?q=1#f: reset", "https://h/p: reset"),
            ("'http://me:p/w@h/p' is wrong", "'http://h/p' is wrong"),
            ("GET https://h?token=x", "GET https://h"),
            ("GET https://h?mail=a@b", "GET https://h"),
            ("'http://me:p?w@h/p' is wrong", "'http://…' is wrong"),
            ("'http://me:p#w@h/p' is wrong", "'http://…' is wrong"),
            ("a\nb\u{1b}[1m", "a b [1m"),
        ] {
            assert_eq!(redact_urls(text), expected);
        }
        assert_eq!(redact_urls(&"x".repeat(10_000)).len(), 500);
    }
}
