//! Logs why a client's request has failed, and records the problem for `kes diagnose`.
//!
//! Problems of one client with the same topic (`client_problems::log_limit`) count as repetitions,
//! and cause only one warning an hour. Clients without rights share the log limits of their
//! address.

use std::fmt;

use keswick_wire::diagnosis::ClientProblemKind;

use super::Guard;
use crate::client_problems::{ClientProblem, ClientProblems, KeyPart};
use crate::request::Request;

impl Guard {
    /// Returns the recent problems of all clients.
    pub fn client_problems(&self) -> &ClientProblems {
        &self.problems
    }

    /// Records and logs why an authorized client can't use the key that its request names, or a
    /// `part` of that key.
    pub fn log_key_problem(
        &self,
        request: &Request<'_>,
        kind: ClientProblemKind,
        part: KeyPart,
        cause: &str,
    ) {
        let problem = ClientProblem {
            key: request.failed_key().or(request.key_name()),
            part,
            topic: cause,
            ..request.problem(kind, cause, /* has_rights */ true)
        };
        self.log_problem(request, &problem);
    }

    /// Records and logs that a request to `route` is rejected, because its client has too many
    /// costly requests in progress.
    pub fn log_busy_client(&self, request: &Request<'_>, route: &str) {
        let name = self.authorizer.policy_name(&request.identity);
        let client = match name {
            Some(name) => format!("the client '{name}'"),
            None => "the client".to_owned(),
        };
        let cause = format!("{client} has too many requests to {route} in progress, and gets 503");

        let problem = ClientProblem {
            topic: route,
            ..request.problem(ClientProblemKind::BusyClient, &cause, request.is_authorized)
        };
        self.log_problem(request, &problem);
    }

    /// Records and logs why a login has failed.
    pub fn log_failed_login(&self, request: &Request<'_>, kind: ClientProblemKind, cause: &str) {
        let problem = ClientProblem {
            topic: cause,
            ..request.problem(kind, cause, /* has_rights */ false)
        };
        self.log_problem(request, &problem);
    }

    /// Records a malformed request body, and returns whether the client's limit allows a log line
    /// about it.
    pub fn record_invalid_body(&self, request: &Request<'_>, cause: &str) -> bool {
        let problem = request.problem(ClientProblemKind::InvalidBody, cause, request.is_authorized);
        self.problems.record(&problem, request.info.received)
    }

    /// Records and logs why a request is denied.
    pub(super) fn log_rejection(&self, request: &Request<'_>, reason: &dyn fmt::Display) {
        let reason = reason.to_string();
        let has_rights = !request.is_unknown_client;
        self.log_problem(
            request,
            &request.problem(ClientProblemKind::Denied, &reason, has_rights),
        );
    }

    /// Records a problem, and logs it: as a warning the first time, and at debug level for
    /// repetitions and beyond the client's limit.
    pub(super) fn log_problem(&self, request: &Request<'_>, problem: &ClientProblem<'_>) {
        let is_new = self.problems.record(problem, request.info.received);
        request.log_denied(problem.message, is_new);
    }
}
