//! Decides whether a sidecar passes a denial (status 403) on to its application.
//!
//! A sidecar forwards the requests of one application to the nodes of a cluster, with the identity
//! of that application. The application takes a denial as final, so the denial must be *proven*: a
//! node of another cluster doesn't know the identity, and its denial looks like a genuine one.

use keswick_http_client::{RemoteResponse, Request};
use keswick_wire::error::DENIALS;

use super::error_mapping::{failure_of, message};

/// What the failed attempts of one request have shown.
#[derive(Default)]
pub(super) struct DenialEvidence {
    /// Message with which a member of the known cluster has denied the request, if one has.
    denial: Option<&'static str>,
    /// Whether a ready member has failed for another reason, so that it may allow the request.
    may_be_allowed: bool,
}

impl DenialEvidence {
    /// Records a failed `response`. `is_ready` says whether the responding server is ready. It is
    /// `None` if that server is not known to be a member of the cluster.
    pub(super) fn record(&mut self, is_ready: Option<bool>, response: &RemoteResponse) {
        let Some(is_ready) = is_ready else {
            return;
        };

        let message = message(response);
        let denial = DENIALS.into_iter().find(|text| *text == message);

        if response.status == 403 && denial.is_some() {
            // If members send different messages, keep `NOT_ALLOWED_TO_CREATE`, on which a starting
            // MinIO exits. It is the maximum, because it extends the other message, and because any
            // `Some` is greater than `None`.
            self.denial = self.denial.max(denial);
        } else if is_ready {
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
        // A denial implies that nothing has changed, so no attempt may have had an effect.
        let may_have_run = last_response.may_have_been_done || last_response.status >= 500;
        let may_have_changed_key = may_have_run && !request.is_read();
        if self.may_be_allowed || may_have_changed_key {
            return None;
        }

        // A result that every node would give, such as "not found", overrides an earlier denial.
        let has_result = failure_of(last_response).is_none();
        if has_result { None } else { self.denial }
    }
}
