//! Maps [central server](crate::kes::KesStore) responses to keystore errors. Does no I/O.
//!
//! The HTTP client applies [`status_of`] to each of its responses, so the other functions see
//! [`CENTRAL_KEYSTORE_FAILED`] instead of a 502 that the central server itself has sent.

use http::header::CONTENT_TYPE;
use keswick_base::identity::Identity;
use keswick_http_client::{FailureScope, RemoteError, RemoteResponse};
use keswick_wire::error::{
    DELETED_KEY_HAS_NAME, KEY_DISABLED, KEY_EXISTS, KEY_NOT_FOUND, error_message,
    is_about_certificate,
};
use keswick_wire::message_texts::strip_unknown_result;

use super::STORE;
use super::endpoints::unready_phase;
use crate::StoreError;
use crate::remote::IntoStoreError as _;

/// Internal status code that replaces a 502 caused by the central server's own keystore (a failure
/// or an invalid key).
///
/// The central server has retried the request already, so it is repeated only at other central
/// servers.
const CENTRAL_KEYSTORE_FAILED: u16 = 599;

/// Status with which a central server rejects a request that is meant for another cluster.
pub(super) const MISDIRECTED: u16 = 421;

/// Returns the effective HTTP status of a response, as seen by the retry logic and the circuit
/// breaker.
pub(super) fn status_of(response: &RemoteResponse) -> u16 {
    // A 502 from a proxy has no JSON body.
    match response.status {
        502 if is_json(response) => CENTRAL_KEYSTORE_FAILED,
        status => status,
    }
}

/// Classifies a response as a failure of the request or of the whole server. In both cases, another
/// central server may succeed. Returns `None` if all central servers would respond the same, as
/// after a success or for an unknown key.
pub(super) fn failure_of(response: &RemoteResponse) -> Option<FailureScope> {
    match response.status {
        // Without a JSON body, the response is from a proxy that can't reach the central server.
        502..=504 if !is_json(response) => Some(FailureScope::Server),
        // The central server itself has failed this request, but may serve others. For example,
        // without a quorum it rejects changes and unknown names, but serves the keys that it has.
        500 | 502..=504 | CENTRAL_KEYSTORE_FAILED | MISDIRECTED => Some(FailureScope::Request),
        400.. if is_denial(response.status, &message(response)) => Some(FailureScope::Request),
        _ => None,
    }
}

/// Returns whether the central server has rejected this server, as opposed to the client's request.
fn is_denial(status: u16, message: &str) -> bool {
    match status {
        // A disabled key also yields 403, but that concerns the key and not this server.
        401 | 403 => message != KEY_DISABLED,
        // The central server received no client certificate, for example because of a proxy.
        400 => is_about_certificate(message),
        _ => false,
    }
}

fn is_json(response: &RemoteResponse) -> bool {
    content_type(response).starts_with("application/json")
}

/// Converts an error response into a `StoreError`. `operation` is for the message, and `identity`
/// is this server's identity.
pub(super) fn refusal(
    operation: &str,
    response: &RemoteResponse,
    identity: &Identity,
) -> StoreError {
    let message = message(response);
    // The central server may append a remark that the result of a change is unknown. Remove it, so
    // that the message can be compared with the known texts.
    let reason = strip_unknown_result(&message).unwrap_or(&message);
    match (response.status, reason) {
        (404, KEY_NOT_FOUND) => StoreError::NotFound,
        (400, KEY_EXISTS) => StoreError::Exists,
        (status, message) if is_denial(status, message) => {
            not_allowed(operation, response, identity)
        }
        // The client's input or the state of the key is the cause, so the client gets the response.
        (400 | 403 | 406 | 409 | 413, _) => StoreError::RejectedByCentral {
            status: response.status,
            message,
        },
        (507, _) => StoreError::LimitReached(message),
        (CENTRAL_KEYSTORE_FAILED, DELETED_KEY_HAS_NAME) => StoreError::Deleted {
            store: STORE,
            source: format!("the central server reports: {message}").into(),
            frees_itself: false,
        },
        (CENTRAL_KEYSTORE_FAILED, _) => failed(format!("{operation}: HTTP 502: {message}")),
        _ => {
            let refused = response.refused(operation, |_| Some(message));
            refused.into_store(STORE)
        }
    }
}

/// Converts an error response for an operation that some central servers don't support. If the
/// operation is unsupported, the client gets status 501.
pub(super) fn refusal_or_unsupported(
    operation: &str,
    response: &RemoteResponse,
    identity: &Identity,
) -> StoreError {
    let message = match (response.status, message(response)) {
        (501, message) => message,
        // Any other 404 means that the central server doesn't know the route.
        (404, message) if message != KEY_NOT_FOUND => {
            "the central server is too old for this operation".to_owned()
        }
        _ => return refusal(operation, response, identity),
    };

    StoreError::RejectedByCentral {
        status: 501,
        message,
    }
}

/// Converts an error response into a `StoreError`, for requests that contain no client input. The
/// client can't be at fault, so unlike [`refusal`] this never forwards the rejection.
pub(super) fn store_error(
    operation: &str,
    response: &RemoteResponse,
    identity: &Identity,
) -> StoreError {
    match refusal(operation, response, identity) {
        StoreError::RejectedByCentral { status, message } => {
            failed(format!("{operation}: HTTP {status}: {message}"))
        }
        error => error,
    }
}

/// Converts a failed readiness check into a `StoreError`. The central server is not ready if it
/// responds with a server error, or names a phase other than "ready", such as "sealed". Any other
/// response is handled like a rejected request, because this server's credentials may be wrong.
pub(super) fn not_ready(response: &RemoteResponse, identity: &Identity) -> StoreError {
    let reason = match unready_phase(response) {
        Some(phase) => phase,
        None if response.status >= 500 => message(response),
        None => return store_error("readiness check", response, identity),
    };

    StoreError::Unavailable {
        store: STORE,
        source: format!("the central server is not ready: {reason}").into(),
    }
}

/// Returns whether the central server denied access, which indicates a configuration mistake on
/// either server.
pub(super) fn is_not_allowed(response: &RemoteResponse) -> bool {
    matches!(response.status, 401 | 403)
}

fn not_allowed(what: &str, response: &RemoteResponse, identity: &Identity) -> StoreError {
    let denied = RemoteError::Refused {
        what: what.to_owned(),
        status: response.status,
        message: format!(
            "{}: access denied by the central server for identity {identity}",
            message(response)
        ),
    };
    denied.into_store(STORE)
}

pub(super) fn message(response: &RemoteResponse) -> String {
    let text = error_message(response.status, content_type(response), &response.body);
    // Truncate the message and strip control characters, because it ends up in logs and responses.
    let printable = text.trim().chars().filter(|char| !char.is_control());
    printable.take(300).collect()
}

fn content_type(response: &RemoteResponse) -> &str {
    response
        .headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

pub(super) fn failed(problem: impl Into<String>) -> StoreError {
    StoreError::Failed {
        store: STORE,
        source: problem.into().into(),
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, HeaderValue};
    use keswick_wire::error::error_body;
    use zeroize::Zeroizing;

    use super::*;

    fn json_response(status: u16, message: &str) -> RemoteResponse {
        let json = HeaderValue::from_static("application/json");
        let mut response = RemoteResponse {
            status,
            headers: HeaderMap::from_iter([(CONTENT_TYPE, json)]),
            body: Zeroizing::new(error_body(message)),
            request_line: String::new(),
            may_have_been_done: false,
        };
        response.status = status_of(&response);
        response
    }

    fn plain(status: u16, text: &str) -> RemoteResponse {
        let kind = HeaderValue::from_static("text/plain");
        RemoteResponse {
            status,
            headers: HeaderMap::from_iter([(CONTENT_TYPE, kind)]),
            body: Zeroizing::new(text.as_bytes().to_vec()),
            request_line: String::new(),
            may_have_been_done: false,
        }
    }

    fn classify_response(response: &RemoteResponse) -> String {
        match refusal("do it", response, &Identity::from("me".to_owned())) {
            StoreError::NotFound => "absent".to_owned(),
            StoreError::Exists => "exists".to_owned(),
            StoreError::Unavailable { .. } => "unavailable".to_owned(),
            StoreError::Failed { source, .. } => format!("failed {source}"),
            StoreError::RejectedByCentral { status, message } => format!("{status} {message}"),
            other => format!("other {other}"),
        }
    }

    #[test]
    fn key_errors_are_forwarded_to_the_client() {
        assert_eq!(
            classify_response(&json_response(404, KEY_NOT_FOUND)),
            "absent"
        );
        assert_eq!(classify_response(&json_response(400, KEY_EXISTS)), "exists");
        assert_eq!(
            classify_response(&json_response(400, "key does already exist")),
            "exists"
        );

        let forged = keswick_wire::error::DECRYPT_FAILED;
        assert_eq!(
            classify_response(&json_response(400, forged)),
            format!("400 {forged}")
        );

        for (status, text) in [
            (409, "key does not support HMAC"),
            (403, KEY_DISABLED),
            (406, "algorithm 'x' is not supported"),
            (413, "request body too large"),
            (400, "invalid request body"),
        ] {
            assert_eq!(
                classify_response(&json_response(status, text)),
                format!("{status} {text}")
            );
        }
    }

    #[test]
    fn an_unsupported_operation_is_distinguished_from_a_missing_key() {
        let client_message = |response: &RemoteResponse| {
            let identity = Identity::from("me".to_owned());
            match refusal_or_unsupported("rotate a key", response, &identity) {
                StoreError::RejectedByCentral { message, .. } => message,
                error => error.to_string(),
            }
        };
        let text = "this keystore has one version of each key";
        assert_eq!(client_message(&json_response(501, text)), text);
        assert_eq!(
            client_message(&json_response(404, KEY_NOT_FOUND)),
            KEY_NOT_FOUND
        );
        let unknown_route = plain(404, "404 page not found");
        let too_old_text = "the central server is too old for this operation";
        assert_eq!(client_message(&unknown_route), too_old_text);
    }

    #[test]
    fn only_the_exact_key_error_means_not_found() {
        for response in [
            json_response(404, "identity does not exist"),
            json_response(404, "key does not exist."),
            plain(404, "404 page not found"),
            plain(404, ""),
            json_response(410, KEY_NOT_FOUND),
            json_response(502, KEY_NOT_FOUND),
            json_response(503, KEY_NOT_FOUND),
            json_response(200, KEY_NOT_FOUND),
        ] {
            let meaning = classify_response(&response);
            let is_failure = meaning.starts_with("failed") || meaning == "unavailable";
            assert!(is_failure, "{}: {meaning}", response.status);
        }
    }

    #[test]
    fn denied_access_is_a_keystore_error_that_names_this_identity() {
        for response in [
            json_response(401, "who?"),
            json_response(403, "not authorized: insufficient permissions"),
            json_response(400, "no client certificate is present"),
        ] {
            let meaning = classify_response(&response);
            assert!(meaning.starts_with("failed do it: HTTP 4"), "{meaning}");
            assert!(
                meaning.contains("central server for identity me"),
                "{meaning}"
            );
        }
    }

    #[test]
    fn a_central_keystore_failure_is_not_a_central_server_failure() {
        assert_eq!(
            classify_response(&json_response(502, "failed to read key")),
            "failed do it: HTTP 502: failed to read key"
        );
        for status in [429, 503, 504] {
            assert_eq!(
                classify_response(&json_response(status, "later")),
                "unavailable"
            );
        }
        let proxy_response = plain(502, "Bad Gateway");
        assert_eq!(status_of(&proxy_response), 502);
        assert_eq!(classify_response(&proxy_response), "unavailable");
    }

    #[test]
    fn messages_of_the_central_server_are_bounded_and_printable() {
        let text = classify_response(&json_response(409, &"a\u{1b}[31m\n".repeat(1000)));
        assert!(
            text.len() < 320 && !text.contains(['\n', '\u{1b}']),
            "{text}"
        );
    }
}
