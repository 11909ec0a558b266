//! Decides whether a [sidecar](crate::kes::KesStore) passes a denial (status 403) on to its
//! application.
//!
//! The application takes a denial as final, so the denial must be *proven*: a node of another
//! cluster doesn't know the identity, and its denial looks like a genuine one.

use keswick_http_client::{RemoteResponse, Request};
use keswick_wire::error::{DENIALS, NO_EFFECT_HEADER, NOT_ALLOWED, NOT_ALLOWED_TO_CREATE};
use keswick_wire::routes;

use super::error_mapping::{failure_of, message};

/// What the latest health check has shown about a server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Readiness {
    /// The server is a member of the sidecar's cluster, and ready.
    Ready,
    /// The server is a member of the sidecar's cluster, but not ready.
    NotReady,
    /// The server belongs to another cluster, or its cluster is unknown.
    NoKnownMember,
}

/// What the failed attempts of one request have shown.
#[derive(Default)]
pub(super) struct DenialEvidence {
    /// Message with which a member of the sidecar's cluster has denied the request, if one has.
    denial: Option<&'static str>,
    /// Whether a ready member has failed for another reason, so that it may allow the request.
    may_be_allowed: bool,
}

impl DenialEvidence {
    /// Records a failed `response` from a server with the given `readiness`.
    pub(super) fn record(&mut self, readiness: Readiness, response: &RemoteResponse) {
        if readiness == Readiness::NoKnownMember {
            return;
        }

        let message = message(response);
        let denial = DENIALS.into_iter().find(|text| *text == message);

        if response.status == 403 && denial.is_some() {
            // If members send different messages, keep `NOT_ALLOWED_TO_CREATE`, because a starting
            // MinIO exits on that message and ignores the other one.
            if self.denial != Some(NOT_ALLOWED_TO_CREATE) {
                self.denial = denial;
            }
        } else if readiness == Readiness::Ready {
            self.may_be_allowed = true;
        }
    }

    /// Returns the message with which the cluster denies `request`, whose attempts have ended with
    /// `last_response`. Returns `None` if no denial is proven.
    pub(super) fn proven_message(
        &self,
        request: &Request,
        last_response: &RemoteResponse,
    ) -> Option<&'static str> {
        // To the application, a denial means that nothing has changed, so that must be certain.
        let may_have_run = last_response.may_have_been_done
            || (last_response.status >= 500
                && !last_response.headers.contains_key(NO_EFFECT_HEADER));
        let may_have_changed_key = may_have_run && !request.is_read();
        // A member denies a creation with the usual text only if the key exists, so no other member
        // could create it. Older releases of MinIO try that at each start, and exit after a 503.
        let is_key_known =
            self.denial == Some(NOT_ALLOWED) && request.path.starts_with(routes::KEY_CREATE);
        if (self.may_be_allowed && !is_key_known) || may_have_changed_key {
            return None;
        }

        // If the last response is a real result, even "not found", a node has allowed the request.
        let was_allowed = failure_of(last_response).is_none();
        if was_allowed { None } else { self.denial }
    }
}
