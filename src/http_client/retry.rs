//! Decides whether a request is retried, and after how long. Pure functions, apart from the jitter.

use std::time::Duration;

use http::HeaderMap;
use http::header::RETRY_AFTER;
use keswick_base::tasks::backoff::with_jitter;
use keswick_wire::error::NO_EFFECT_HEADER;

use crate::error::RemoteError;
use crate::request::RetryPolicy;
use crate::response::RemoteResponse;

/// Pause before the first retry of a request to an external keystore, with ±50% jitter. All
/// later pauses are four times as long as the first.
const REMOTE_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Longest `Retry-After` that the client waits for. If the service asks for more, its response is
/// returned without a retry.
const REMOTE_RETRY_AFTER_MAX: Duration = Duration::from_secs(3);

/// Extent of a failure at one address. In both cases, another address of the service may succeed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailureScope {
    /// The server can't serve this request. That says nothing about other requests.
    Request,
    /// The server is unavailable.
    Server,
}

impl FailureScope {
    /// Returns [`Self::Server`] for the statuses of a server that is unavailable, and `None` for
    /// all other ones.
    pub(crate) fn of_status(response: &RemoteResponse) -> Option<Self> {
        matches!(response.status, 502..=504).then_some(Self::Server)
    }
}

/// Returns whether a retry may succeed: after a transport error, a 429 or a server error. A 501 is
/// permanent.
pub(crate) fn is_retryable(result: &Result<RemoteResponse, RemoteError>) -> bool {
    match result {
        Ok(response) => matches!(response.status, 429 | 500 | 502..=504),
        Err(error) => error.is_transport_error(),
    }
}

/// Returns whether the attempt may have taken effect. A rate-limited request (429) has not, nor
/// has a request that a central server has marked as having no effect.
pub(crate) fn may_have_been_done(result: &Result<RemoteResponse, RemoteError>) -> bool {
    match result {
        Ok(response) => response.status >= 500 && !response.headers.contains_key(NO_EFFECT_HEADER),
        Err(error) => error.may_have_been_done(),
    }
}

/// Returns whether the retry policy allows another attempt after `result`.
pub(crate) fn is_retry_allowed(
    policy: RetryPolicy,
    result: &Result<RemoteResponse, RemoteError>,
) -> bool {
    policy == RetryPolicy::Always || !may_have_been_done(result)
}

/// Returns the delay before the next retry, given the number of attempts made so far. Returns
/// `None` if `Retry-After` demands too long a wait.
pub(crate) fn pause(
    attempts_made: usize,
    result: &Result<RemoteResponse, RemoteError>,
) -> Option<Duration> {
    let factor = if attempts_made > 1 { 4 } else { 1 };
    let backoff = with_jitter(REMOTE_RETRY_PAUSE * factor, 0.5);
    let requested_pause = result
        .as_ref()
        .ok()
        .and_then(|response| retry_after(&response.headers));

    match requested_pause {
        // Add jitter, because other clients received the same `Retry-After`.
        Some(requested_pause) => (requested_pause <= REMOTE_RETRY_AFTER_MAX)
            .then(|| requested_pause.max(backoff) + backoff / 2),
        None => Some(backoff),
    }
}

/// Parses a `Retry-After` header in seconds. Ignores the date form, because clocks differ.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let seconds = headers.get(RETRY_AFTER)?.to_str().ok()?.trim().parse();
    seconds.ok().map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use zeroize::Zeroizing;

    use super::*;

    fn response_with_status(
        status: u16,
        retry_after: Option<&'static str>,
    ) -> Result<RemoteResponse, RemoteError> {
        let headers = retry_after.map(|after| (RETRY_AFTER, HeaderValue::from_static(after)));
        Ok(RemoteResponse {
            status,
            headers: headers.into_iter().collect(),
            body: Zeroizing::default(),
            request_line: String::new(),
            may_have_been_done: false,
        })
    }

    #[test]
    fn permanent_errors_are_not_retried() {
        for status in [200, 204, 301, 400, 401, 403, 404, 409, 412, 501] {
            assert!(
                !is_retryable(&response_with_status(status, None)),
                "{status}"
            );
        }
        for status in [429, 500, 502, 503, 504] {
            assert!(
                is_retryable(&response_with_status(status, None)),
                "{status}"
            );
        }
        assert!(!is_retryable(&Err(RemoteError::Overloaded)));
    }

    #[test]
    fn a_request_with_an_unknown_outcome_is_retried_only_if_safe() {
        let connect = || RemoteError::Connect {
            origin: String::new(),
            reason: "".into(),
        };
        let broken = || RemoteError::Broken {
            origin: String::new(),
            reason: "".into(),
        };
        assert!(is_retry_allowed(RetryPolicy::IfNoEffect, &Err(connect())));
        assert!(is_retry_allowed(
            RetryPolicy::IfNoEffect,
            &response_with_status(429, None)
        ));
        assert!(!is_retry_allowed(RetryPolicy::IfNoEffect, &Err(broken())));
        assert!(!is_retry_allowed(
            RetryPolicy::IfNoEffect,
            &response_with_status(503, None)
        ));
        assert!(is_retry_allowed(RetryPolicy::Always, &Err(broken())));
    }

    #[test]
    fn only_a_marked_server_error_is_without_an_effect() {
        for status in [500, 502, 503, 504] {
            let unmarked = response_with_status(status, None);
            assert!(!is_retry_allowed(RetryPolicy::IfNoEffect, &unmarked));

            let mut marked = unmarked.expect("a response");
            marked
                .headers
                .insert(NO_EFFECT_HEADER, HeaderValue::from_static("true"));
            assert!(is_retry_allowed(RetryPolicy::IfNoEffect, &Ok(marked)));
        }
    }

    #[test]
    fn pauses_grow_with_jitter_and_honor_retry_after() {
        let pauses: Vec<Duration> = (0..100)
            .filter_map(|_| pause(1, &response_with_status(500, None)))
            .collect();
        let (least, most) = (REMOTE_RETRY_PAUSE / 2, REMOTE_RETRY_PAUSE * 3 / 2);
        assert!(pauses.iter().all(|pause| (least..=most).contains(pause)));
        assert!(pauses.iter().any(|pause| *pause != pauses[0]));
        assert!(pause(2, &response_with_status(500, None)) >= Some(REMOTE_RETRY_PAUSE * 2));
        assert!(pause(1, &response_with_status(429, Some("2"))) >= Some(Duration::from_secs(2)));
        assert_eq!(pause(1, &response_with_status(429, Some("3600"))), None);
        assert!(
            pause(
                1,
                &response_with_status(429, Some("Wed, 21 Oct 2026 07:28:00 GMT"))
            ) <= Some(most)
        );
    }
}
