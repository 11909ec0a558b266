//! Checks a client's rights to paths other than that of its request, such as for a second key.

use std::sync::Arc;

use keswick_base::identity::Identity;
use keswick_wire::diagnosis::ClientProblemKind;

use super::{DenialReason, Guard};
use crate::audit::Detail;
use crate::authz::AccessDenied;
use crate::client_problems::ClientProblem;
use crate::refusal::Refusal;
use crate::request::Request;

impl Guard {
    /// Checks that the client of `request` may also use a second key, which the request body names.
    /// `operation` is the API path without the key name. Also adds the key to the audit record, and
    /// notes in `request` whether it differs from the key in the path.
    ///
    /// # Errors
    ///
    /// [`Refusal`] if the client may not use the key, or if this node can't get the current
    /// policies.
    pub async fn check_second_key(
        &self,
        request: &Request<'_>,
        operation: &str,
        key: &str,
    ) -> Result<(), Refusal> {
        if request.audit_log.is_some() {
            request.add_detail("other_key", Detail::text(key));
        }

        // Only the configured admin may use a reserved key, whatever the policies allow.
        if self.is_reserved(key) && !self.is_admin(&request.identity) {
            return Err(Refusal::NotAllowed);
        }

        let path = &format!("{operation}{key}");
        let mut decision = self.decide(&request.identity, path);
        // If this node's policies may be outdated, catch up with the leader and decide again.
        if self.is_undecided(request, &decision) {
            if !self.authorizer.catch_up().await {
                return Err(Refusal::Undecided);
            }
            decision = self.decide(&request.identity, path);
        }

        decision
            .map(drop)
            .map_err(|denied| self.refuse_other_path(request, path, &denied))
    }

    /// Checks that no `deny` rule of the client matches `path`. Use this for a request that has the
    /// same effect as a request to `path`. No `allow` rule is needed.
    ///
    /// # Errors
    ///
    /// [`Refusal::NotAllowed`] if a rule matches.
    pub fn check_deny_rules(&self, request: &Request<'_>, path: &str) -> Result<(), Refusal> {
        let Some(denied) = self.denial_by_rule(request, path) else {
            return Ok(());
        };
        let ignores_case = (self.ignores_case)();
        let reason = DenialReason {
            denied,
            ignores_case,
        };
        Err(self.refuse_other_path(request, path, &reason))
    }

    /// Returns how a `deny` rule of the client forbids `path`, or `None` if no rule does.
    pub fn denial_by_rule(
        &self,
        request: &Request<'_>,
        path: &str,
    ) -> Option<AccessDenied<'static>> {
        let policies = self.authorizer.policies();
        if policies.is_admin(&request.identity) {
            return None;
        }

        let assigned = policies.assigned_policy(&request.identity)?;
        let rule = if (self.ignores_case)() {
            assigned.policy.matching_deny_rule_ignoring_case(path)
        } else {
            assigned.policy.matching_deny_rule(path)
        };
        Some(AccessDenied::Rule {
            policy: Arc::clone(assigned.name),
            rule: rule?.clone(),
        })
    }

    /// Logs that the client may not use `path`, which is not the path of its request, and returns
    /// the refusal.
    fn refuse_other_path(
        &self,
        request: &Request<'_>,
        path: &str,
        denied: &DenialReason<'_>,
    ) -> Refusal {
        let reason = denied.to_string();
        let problem = ClientProblem {
            topic: path,
            ..request.problem(
                ClientProblemKind::Denied,
                &reason,
                /* has_rights */ true,
            )
        };
        self.log_problem(request, &problem);
        Refusal::NotAllowed
    }

    /// Returns whether the client would be allowed to call another `path`. Unlike
    /// [`Self::check_second_key`], this never waits for the leader, and returns false if the
    /// policies may be outdated.
    ///
    /// It also logs no denial.
    pub fn allows(&self, request: &Request<'_>, path: &str) -> bool {
        let decision = self.decide(&request.identity, path);
        decision.is_ok() && !self.is_undecided(request, &decision)
    }

    /// Returns whether this node's policies allow `identity` to call `path`, whatever their age.
    pub fn policy_allows(&self, identity: &Identity, path: &str) -> bool {
        self.decide(identity, path).is_ok()
    }

    /// Returns what follows `route` in each `allow` rule of `identity` that starts with it.
    pub fn rules_below(&self, identity: &Identity, route: &str) -> Vec<String> {
        let policies = self.authorizer.policies();
        let rules = policies
            .assigned_policy(identity)
            .map_or(&[][..], |assigned| assigned.policy.allow());
        rules
            .iter()
            .filter_map(|rule| rule.as_str().strip_prefix(route))
            .map(str::to_owned)
            .collect()
    }
}
