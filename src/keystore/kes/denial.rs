//! Decides whether a sidecar passes a denial on to its application, which takes it as final.
//!
//! A node of another cluster doesn't know the identity, so its denial looks like a genuine one.

use keswick_http_client::{RemoteResponse, Request};
use keswick_wire::error::DENIALS;

use super::error_mapping::{failure_of, message};

/// What the failed attempts of one request have shown.
#[derive(Default)]
pub(super) struct DenialEvidence {
    /// Message with which a member of the known cluster has denied the request, if one has. If
    /// the messages differ, this is the longest one, which makes a starting MinIO exit.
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
        let has_no_effect =
            request.is_read() || (!last_response.may_have_been_done && last_response.status < 500);
        let is_proven =
            !self.may_be_allowed && has_no_effect && failure_of(last_response).is_some();
        if is_proven { self.denial } else { None }
    }
}
