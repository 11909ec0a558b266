//! Body of an error response, and the error messages that are part of the protocol.
//!
//! Clients compare these messages, so they must not change. [`crate::message_texts`] has the
//! fragments of other messages that clients search for.

use keswick_base::text::redaction::redact_name;
use serde::Deserialize;

use crate::{go_json, lenient};

/// Error message (403) when the client's policy doesn't allow the request.
pub const NOT_ALLOWED: &str = "not authorized: insufficient permissions";
/// Error message (403) when the client may not create a key, and can't use an existing key of that
/// name either. MinIO exits on this text, whereas it ignores [`NOT_ALLOWED`].
pub const NOT_ALLOWED_TO_CREATE: &str =
    "not authorized: insufficient permissions to create this key";
/// All error messages (403) for a request that the client's policy doesn't allow.
pub const DENIALS: [&str; 2] = [NOT_ALLOWED, NOT_ALLOWED_TO_CREATE];
/// Error message (404) when the key doesn't exist.
pub const KEY_NOT_FOUND: &str = "key does not exist";
/// Error message (404) of the comparison before an import, when the key doesn't exist but can be
/// restored.
pub const KEY_REMOVED: &str = "key was removed";
/// Error message (400) when a key with that name already exists.
pub const KEY_EXISTS: &str = "key already exists";

/// Error message (502) when an external keystore keeps a deleted key of that name.
pub const DELETED_KEY_HAS_NAME: &str = "failed to create key: the keystore still has a deleted key \
                                        of this name; recover it there, or wait until it is \
                                        purged. The server's log has details";
/// Error message (400) when the ciphertext was not created with this key and context.
pub const DECRYPT_FAILED: &str = "decryption failed: ciphertext is not authentic";
/// Error message (403) when the key is disabled.
pub const KEY_DISABLED: &str = "key is disabled";
/// Message for a signing key that lacks the requested version.
pub const VERSION_NOT_FOUND: &str = "key version does not exist";
/// Message for a version of a signing key that can't be used.
pub const VERSION_DISABLED: &str = "key version is disabled or removed";
/// Message for a signing algorithm that is for another type of key.
pub const UNFIT_ALGORITHM: &str = "the signing algorithm does not fit the type of the key";
/// Start of the message for signing with an encryption key, or encrypting with a signing key. The
/// key's algorithm follows.
pub const WRONG_PURPOSE: &str =
    "a key either encrypts or signs, and this operation is not supported for the type ";
/// Error message (404) when the policy doesn't exist.
pub const POLICY_NOT_FOUND: &str = "policy does not exist";
/// Error message (404) when the identity doesn't exist.
pub const IDENTITY_NOT_FOUND: &str = "identity does not exist";

const INVALID_NAME_END: &str = "' is empty, too long or contains invalid characters";

/// Lowercase parts of the messages (400) about a missing or invalid client certificate. Each has a
/// space, so that no valid key name matches.
const CERTIFICATE_PHRASES: [&str; 2] = [
    // All such messages of KES servers, such as "tls: client certificate is required".
    "client certificate",
    // nginx: "No required SSL certificate was sent" and "The SSL certificate error".
    "ssl certificate",
];

/// Plain-text 404 body for an unknown route.
pub const ROUTE_NOT_FOUND: &str = "404 page not found\n";

/// Returns the error message (400) for an invalid name. `what` describes the name, such as "key
/// name".
pub fn invalid_name(what: &str, name: &str) -> String {
    let name = redact_name(name);
    format!("{what} '{name}{INVALID_NAME_END}")
}

/// Returns the arguments of [`invalid_name`] that give `message`, or `None` for any other message.
pub fn parse_invalid_name(message: &str) -> Option<(&str, &str)> {
    message.strip_suffix(INVALID_NAME_END)?.split_once(" '")
}

/// Returns whether a response with the status 400 and `message` is about the client's certificate.
pub fn is_about_certificate(message: &str) -> bool {
    let message = message.to_ascii_lowercase();
    CERTIFICATE_PHRASES
        .iter()
        .any(|phrase| message.contains(phrase))
}

/// Header of a 5xx response to a request that has changed nothing, and never will. The client may
/// send the request to another node, even if it must not take effect twice.
pub const NO_EFFECT_HEADER: &str = "kes-no-effect";

/// Returns the error message (400) for an invalid list pattern.
pub fn invalid_pattern(pattern: &str) -> String {
    let pattern = redact_name(pattern);
    format!("listing pattern '{pattern}' is empty, too long or is invalid")
}

/// Encodes the body of an error response as `{"message":"…"⏎}`. The line break is before the
/// closing brace, not after it.
pub fn error_body(message: &str) -> Vec<u8> {
    let quoted = go_json::string(message);
    ["{\"message\":", quoted.as_str(), "\n}"]
        .concat()
        .into_bytes()
}

/// Extracts the message from an error response, in either the current or a legacy format.
///
/// A non-JSON body is returned unchanged. Messages from pre-2022 servers are translated to match
/// this module's constants.
pub fn error_message(status: u16, content_type: &str, body: &[u8]) -> String {
    #[derive(Deserialize)]
    struct ErrorBody {
        #[serde(default, deserialize_with = "lenient::or_default")]
        message: String,
        #[serde(default, deserialize_with = "lenient::or_default")]
        error: String,
    }

    let body_as_text = || String::from_utf8_lossy(body).into_owned();
    if !content_type.starts_with("application/json") {
        return body_as_text();
    }
    if body.trim_ascii().is_empty() {
        // This is the message of Go's JSON decoder for empty input.
        return "EOF".to_owned();
    }

    let Ok(fields) = lenient::read::<ErrorBody>(body) else {
        return body_as_text();
    };
    let message = if fields.error.is_empty() {
        fields.message
    } else {
        fields.error
    };

    match (status, message.as_str()) {
        (400, "key does already exist") => KEY_EXISTS.to_owned(),
        (403, "prohibited by policy") => NOT_ALLOWED.to_owned(),
        _ => message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_name_does_not_make_a_message_about_the_certificate() {
        for message in [
            "tls: client certificate is required",
            "tls: received more than one client certificate",
            "no client certificate is present",
            "too many client certificates are present",
            "invalid client certificate",
            "<title>400 No required SSL certificate was sent</title>",
            "<title>400 The SSL certificate error</title>",
        ] {
            assert!(is_about_certificate(message), "{message}");
        }

        for name in ["certificate", "client-certificate", "ssl_certificate"] {
            assert!(!is_about_certificate(&invalid_name("key name", name)));
            assert!(!is_about_certificate(&invalid_pattern(name)));
        }
    }

    #[test]
    fn the_line_break_is_before_the_brace() {
        let body = error_body(KEY_NOT_FOUND);
        assert_eq!(body, b"{\"message\":\"key does not exist\"\n}");
        assert_eq!(body.len(), 33);
        assert_eq!(error_body("'<'"), b"{\"message\":\"'\\u003c'\"\n}");
    }

    #[test]
    fn every_error_body_format_is_parsed() {
        const JSON: &str = "application/json; charset=utf-8";
        for (status, content_type, body, expected) in [
            (
                404,
                JSON,
                "{\"message\":\"key does not exist\"\n}",
                KEY_NOT_FOUND,
            ),
            (500, JSON, r#"{"message":"a","error":"b"}"#, "b"),
            (500, JSON, r#"{"message":null,"error":"b"}"#, "b"),
            (500, JSON, r#"{"message":"a","error":"","x":1}"#, "a"),
            (500, JSON, "{}", ""),
            (502, JSON, "", "EOF"),
            (
                500,
                JSON,
                r#"{"message":"a "quoted" text"}"#,
                r#"{"message":"a "quoted" text"}"#,
            ),
            (
                400,
                JSON,
                r#"{"message":"key does already exist"}"#,
                KEY_EXISTS,
            ),
            (
                404,
                JSON,
                r#"{"message":"key does already exist"}"#,
                "key does already exist",
            ),
            (
                403,
                JSON,
                r#"{"message":"prohibited by policy"}"#,
                NOT_ALLOWED,
            ),
            (
                404,
                "text/plain; charset=utf-8",
                "404 page not found\n",
                "404 page not found\n",
            ),
            (500, "", r#"{"message":"a"}"#, r#"{"message":"a"}"#),
        ] {
            assert_eq!(
                error_message(status, content_type, body.as_bytes()),
                expected,
                "{body}"
            );
        }
    }
}
