//! Decides whether a sidecar passes a denial on to its application, which takes it as final.
//!
//! A node of another cluster doesn't know the identity, so its denial looks like a genuine one.

use keswick_http_client::{RemoteResponse, Request};
use keswick_wire::error::NOT_ALLOWED;

use super::error_mapping::{failure_of, message};

/// What the failed attempts of one request have shown.
#[derive(Default)]
pub(super) struct DenialEvidence {
    /// Whether a member of the known cluster has denied the request.
    is_denied: bool,
    /// Whether a ready member has failed for another reason, so that it may allow the request.
    may_be_allowed: bool,
}

impl DenialEvidence {
    /// Records a `response` that is a failure. `is_ready` describes its server, and is `None` if
    /// that is not known to be a member.
    pub(super) fn record(&mut self, is_ready: Option<bool>, response: &RemoteResponse) {
        match response.status == 403 && message(response) == NOT_ALLOWED {
            true => self.is_denied |= is_ready.is_some(),
            false => self.may_be_allowed |= is_ready == Some(true),
        }
    }

    /// Returns whether the cluster denies `request`, whose attempts have ended with `last`.
    pub(super) fn is_proven(&self, request: &Request, last: &RemoteResponse) -> bool {
        let has_no_effect = request.is_read() || (!last.may_have_been_done && last.status < 500);
        self.is_denied && !self.may_be_allowed && has_no_effect && failure_of(last).is_some()
    }
}
