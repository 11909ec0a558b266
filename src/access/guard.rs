//! Decides whether a request may proceed.
//!
//! [`Guard::check`] makes sure that the audit log is writable, authenticates the client, and
//! applies its policy. If this node's copy of the cluster's policies may be outdated, the result is
//! [`Refusal::Undecided`]. The caller then uses [`Guard::check_again`], which first runs a read
//! barrier.
//!
//! Hot path: the policy check in `authz`, plus three reads to check the audit log's health, if
//! there is an audit log.
//!
//! "The admin" here is the [configured admin](crate::authz::policy_set::PolicySet). A *front end*
//! is the code of an API that calls the guard and responds to the client. An *unknown client* is
//! not the admin and has no policy. The audit records of unknown clients are rate-limited.

mod other_paths;
mod problem_log;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::identity::Identity;
use keswick_wire::diagnosis::ClientProblemKind;
use keswick_wire::routes;
use tokio::runtime::Handle;

use crate::audit::AuditSink;
use crate::authz::{AccessDenied, Authorizer, Permit};
use crate::caller::AuthenticationError;
use crate::client_problems::ClientProblems;
use crate::refusal::Refusal;
use crate::request::{Request, RequestInfo};

/// Reason that is logged if a client is denied a route or a key that is restricted to admins.
const NOT_ADMIN: &str = "the client is not the admin";

/// Interval at which the guard checks that the client of an idle stream still has its permission.
const STREAM_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Which clients may call a route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// All clients. The client is not identified.
    Public,
    /// All clients. The client is identified if possible.
    Identified,
    /// Clients that the policies allow.
    Authorized,
    /// Only the configured admin and named admins, regardless of policies.
    Admin,
    /// Only the configured admin, because the effect would outlast the revocation of a named admin.
    ConfiguredAdmin,
}

/// Why the policies deny a request, formatted for the log.
struct DenialReason<'a> {
    denied: AccessDenied<'a>,
    /// Whether a `deny` rule matched only because key names are compared case-insensitively.
    ignores_case: bool,
}

impl DenialReason<'_> {
    /// Makes the message name the missing `rule`, instead of the denied path. For
    /// example, AWS `CreateKey` picks a random key name, which only `/v1/key/create/*` can allow.
    fn suggest_rule(&mut self, rule: &'static str) {
        if let AccessDenied::UnknownIdentity { path } | AccessDenied::NoRule { path, .. } =
            &mut self.denied
        {
            *path = rule;
        }
    }
}

impl fmt::Display for DenialReason<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.denied.fmt(f)?;
        if self.ignores_case {
            f.write_str(", which ignores case because the keystore may do so")?;
        }
        Ok(())
    }
}

/// Authorizes requests and ensures that they get audit records. Clones share their state.
#[derive(Clone)]
pub struct Guard {
    pub(crate) authorizer: Authorizer,
    pub(crate) audit: AuditSink,
    /// Runtime for state-changing requests.
    pub(crate) runtime: Handle,
    problems: Arc<ClientProblems>,
    /// Returns whether key names are case-insensitive in the keystore.
    ignores_case: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Returns whether only the admin may use the key with this name.
    is_reserved: Arc<dyn Fn(&str) -> bool + Send + Sync>,
}

impl Guard {
    /// Creates a guard that applies the policies of `authorizer`, sends records to `audit`, and
    /// runs changes on `runtime`.
    pub fn new(authorizer: Authorizer, audit: AuditSink, runtime: Handle) -> Self {
        Self {
            authorizer,
            audit,
            runtime,
            problems: Arc::default(),
            ignores_case: Arc::new(|| false),
            is_reserved: Arc::new(|_| false),
        }
    }

    /// Makes `deny` rules ignore the case of key names whenever `ignores_case` returns true. The
    /// function is called for each request.
    pub fn with_ignore_case_check(
        self,
        ignores_case: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        Self {
            ignores_case: Arc::new(ignores_case),
            ..self
        }
    }

    /// Restricts keys to the admin if `is_reserved` returns true for their name. No policy can
    /// grant access to them.
    pub fn with_reserved_key_check(
        self,
        is_reserved: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self {
            is_reserved: Arc::new(is_reserved),
            ..self
        }
    }

    /// Returns whether only the admin may use the key `name`.
    pub fn is_reserved(&self, name: &str) -> bool {
        (self.is_reserved)(name)
    }

    /// Returns whether `identity` is the configured admin.
    pub fn is_admin(&self, identity: &Identity) -> bool {
        self.authorizer.policies().is_admin(identity)
    }

    /// Wraps an incoming request. It is not authorized or audited until `check` is called.
    pub fn receive<'a>(&'a self, info: RequestInfo<'a>) -> Request<'a> {
        Request::new(info, self.audit.audit_log())
    }

    /// Decides whether the request may proceed. After this call, every request to a non-public
    /// route must get an audit record.
    ///
    /// # Errors
    ///
    /// [`Refusal`] if the request is rejected. The front end must respond to the client and call
    /// [`Request::failed`].
    pub fn check(&self, request: &mut Request<'_>, access: Access) -> Result<(), Refusal> {
        if access == Access::Public {
            return Ok(());
        }

        if let Some(audit_log) = request.audit_log {
            // Check the audit log first, so that nothing happens without a record. Status requests
            // must work even if the audit log doesn't.
            if !request.info.is_status_only {
                audit_log.check(request.info.received)?;
            }

            // From here on, the request gets an audit record, even if it is denied or dropped. The
            // record names the client's policy.
            request.is_record_pending.set(true);
            request.policy = request
                .info
                .peer
                .identity
                .as_ref()
                .ok()
                .and_then(|identity| self.authorizer.policy_name(identity));
        }

        match access {
            // A public route has already returned above.
            Access::Public => {}
            Access::Identified => {
                request.identity = request.info.peer.identity_or_unknown();
                request.is_unknown_client = !self.authorizer.is_known_identity(&request.identity);
            }
            Access::Authorized | Access::Admin | Access::ConfiguredAdmin => {
                self.check_rights(request, access)?;
            }
        }

        Ok(())
    }

    /// Checks the client's policy, and that the client is an admin if the route or the key needs
    /// one.
    fn check_rights(&self, request: &mut Request<'_>, route_access: Access) -> Result<(), Refusal> {
        // Only the configured admin may use a reserved key, whatever the route requires.
        let access = match request.info.key_at {
            Some(at) if self.is_reserved(&request.info.path[at..]) => Access::ConfiguredAdmin,
            _ => route_access,
        };
        let needs_admin = access != Access::Authorized;
        self.authorize(request, needs_admin)?;

        // No policy can grant what is restricted to admins. If a policy has allowed such a request,
        // take back the authorization that `authorize` has noted in `request`.
        let is_permitted = match access {
            Access::Admin => self.authorizer.policies().is_any_admin(&request.identity),
            Access::ConfiguredAdmin => self.is_admin(&request.identity),
            _ => true,
        };
        if !is_permitted {
            request.is_authorized = false;
            self.log_rejection(request, &NOT_ADMIN);
            return Err(Refusal::NotAllowed);
        }
        Ok(())
    }

    /// Names `identity`, which a login request has proven, in the audit record of that request.
    /// This also exempts the record of a successful login from the rate limit for unknown clients.
    pub fn set_login_identity(&self, request: &Request<'_>, identity: &Identity) {
        request
            .login_identity
            .get_or_init(|| (identity.clone(), self.authorizer.policy_name(identity)));
    }

    /// Authorizes a request again after a delay, because its permission may have been revoked in
    /// the meantime.
    ///
    /// # Errors
    ///
    /// The same errors as [`Self::check_again`].
    pub async fn check_after_delay(
        &self,
        request: &mut Request<'_>,
        access: Access,
    ) -> Result<(), Refusal> {
        // The policies may have changed since this node last caught up for this request.
        request.has_current_policies = false;
        match self.check(request, access) {
            Err(Refusal::Undecided) => self.check_again(request, access).await,
            result => result,
        }
    }

    /// Returns whether `identity` may still call `path`. A stream asks this before each item,
    /// because it outlives the check of its request. Also returns false if this node's policies may
    /// be outdated, and it can't catch up with the leader.
    pub async fn still_allows(&self, identity: &Identity, path: &str) -> bool {
        let decision = self.decide(identity, path);
        if self.authorizer.needs_read_barrier(identity, &decision) {
            self.authorizer.catch_up().await && self.decide(identity, path).is_ok()
        } else {
            decision.is_ok()
        }
    }

    /// Waits until `identity` may no longer call `path`, so that an idle stream ends too.
    pub async fn until_denied(self, identity: Identity, path: &str) {
        while self.still_allows(&identity, path).await {
            tokio::time::sleep(STREAM_CHECK_INTERVAL).await;
        }
    }

    /// Catches up with the leader's policies and checks the request again. Call this after
    /// [`Refusal::Undecided`].
    ///
    /// # Errors
    ///
    /// The same errors as [`Self::check`]. [`Refusal::Undecided`] if this node can't get the
    /// cluster's current policies.
    pub async fn check_again(
        &self,
        request: &mut Request<'_>,
        access: Access,
    ) -> Result<(), Refusal> {
        request.has_current_policies = self.authorizer.catch_up().await;
        let result = self.check(request, access);

        // `check` doesn't log an undecided request, because it expects this second attempt.
        if result == Err(Refusal::Undecided) {
            let reason =
                "without a quorum of the cluster, this node cannot know the rights of the client";
            let has_rights = !request.is_unknown_client;
            let problem = request.problem(ClientProblemKind::Other, reason, has_rights);
            self.log_problem(request, &problem);
        }

        result
    }

    /// Ensures that a request gets an audit record even though it never reaches authorization.
    /// Front ends call this when they can't identify the real client.
    pub fn mark_unidentified(&self, request: &mut Request<'_>) {
        request.identity = request.info.peer.identity_or_unknown();
        request.is_unknown_client = true;
        request.is_record_pending.set(request.audit_log.is_some());
    }

    /// Authenticates the client and applies its policy. Stores the identity, `is_authorized` and
    /// `is_unknown_client` in `request`, and logs a denial. `needs_admin` only selects the reason
    /// that is logged.
    fn authorize(&self, request: &mut Request<'_>, needs_admin: bool) -> Result<(), Refusal> {
        let _span = request.step_span("authorize");

        match &request.info.peer.identity {
            Ok(identity) => request.identity = identity.clone(),
            Err(error) => {
                let refusal = Refusal::NotAuthenticated(*error);
                request.is_unknown_client = true;
                let reason = describe_authentication_error(*error);
                self.log_rejection(request, &reason);
                return Err(refusal);
            }
        }

        let decision = self.decide(&request.identity, &request.info.path);
        let is_unknown_client = matches!(
            &decision,
            Err(reason) if matches!(reason.denied, AccessDenied::UnknownIdentity { .. })
        );

        if self.is_undecided(request, &decision) {
            let is_allowed_anyway = decision.is_ok() && self.may_allow_without_quorum(request);
            if !is_allowed_anyway {
                request.is_unknown_client = is_unknown_client;
                return Err(Refusal::Undecided);
            }
        }

        let mut denial = match decision {
            Ok(_permit) => {
                request.is_authorized = true;
                request.is_unknown_client = false;
                return Ok(());
            }
            Err(denial) => denial,
        };

        request.is_unknown_client = is_unknown_client;
        if self.is_guarded_creation(request, &denial.denied) {
            request.log_denied(&denial.to_string(), /* is_new */ false);
            return Err(Refusal::NotAllowed);
        }
        if let Some(rule) = request.rule_to_suggest {
            denial.suggest_rule(rule);
        }

        // If the request needs an admin, no rule could allow it, so don't log the advice to add
        // one.
        let reason: &dyn fmt::Display = if needs_admin { &NOT_ADMIN } else { &denial };
        self.log_rejection(request, reason);
        Err(Refusal::NotAllowed)
    }

    /// Returns whether a rule denies creating exactly this key to a client that uses it. Older
    /// releases of MinIO try that at every start, so the denial itself is no client problem. The
    /// KES API reports one if the key is unusable.
    fn is_guarded_creation(&self, request: &Request<'_>, denied: &AccessDenied<'_>) -> bool {
        let path = &*request.info.path;
        let is_exact_rule =
            matches!(denied, AccessDenied::Rule { rule, .. } if rule.as_str() == path);
        is_exact_rule
            && path
                .strip_prefix(routes::KEY_CREATE)
                .is_some_and(|name| self.allows(request, &[routes::KEY_DECRYPT, name].concat()))
    }

    /// Returns whether this node may allow `request` with its own copy of the policies, although
    /// that copy may be outdated. Only some requests must work while the cluster has no quorum.
    fn may_allow_without_quorum(&self, request: &Request<'_>) -> bool {
        if !request.info.works_without_quorum {
            return false;
        }

        // There are three cases: the node is in the phase `decrypt only`, in which it serves some
        // key operations without a quorum; a backup job wants the newest snapshot; or a monitoring
        // client reads the status.
        self.authorizer.allows_without_quorum(&request.identity)
            || self.authorizer.serves_backup(&request.info.path)
            || (request.info.is_status_only && self.authorizer.is_monitor(&request.identity))
    }

    /// Returns whether this node must fetch the leader's latest policies before it can decide on
    /// this request.
    fn is_undecided(
        &self,
        request: &Request<'_>,
        decision: &Result<Permit, DenialReason<'_>>,
    ) -> bool {
        !request.has_current_policies
            && self
                .authorizer
                .needs_read_barrier(&request.identity, decision)
    }

    /// Decides whether `identity` may call `path`. `deny` rules may match case-insensitively, but
    /// `allow` rules are always case-sensitive.
    fn decide<'p>(&self, identity: &Identity, path: &'p str) -> Result<Permit, DenialReason<'p>> {
        let permit = self
            .authorizer
            .authorize(identity, path)
            .map_err(|denied| DenialReason {
                denied,
                ignores_case: false,
            })?;

        // The path is allowed as it is spelled. If the keystore ignores case, the client could
        // evade a `deny` rule by spelling the key name differently, so match those rules again. A
        // client that is the admin or has no policy has no such rules.
        if !(self.ignores_case)() {
            return Ok(permit);
        }

        let policies = self.authorizer.policies();
        if policies.is_admin(identity) {
            return Ok(permit);
        }
        let Some(assigned) = policies.assigned_policy(identity) else {
            return Ok(permit);
        };

        match assigned.policy.matching_deny_rule_ignoring_case(path) {
            None => Ok(permit),
            Some(rule) => Err(DenialReason {
                denied: AccessDenied::Rule {
                    policy: Arc::clone(assigned.name),
                    rule: rule.clone(),
                },
                ignores_case: true,
            }),
        }
    }
}

/// Returns the reason for the log why a client can't be identified.
fn describe_authentication_error(error: AuthenticationError) -> &'static str {
    match error {
        AuthenticationError::CaCertificate => "the client's certificate is that of a CA (CA:TRUE)",
        AuthenticationError::InvalidToken => {
            "the token of the client is not an API key (kes:v1:...)"
        }
        AuthenticationError::ExpiredToken => "the token of the client has expired",
        AuthenticationError::InvalidLoginToken => {
            "the login token of the client is not signed with a secret in \
             'transit.token_secrets' of this server"
        }
        AuthenticationError::RoleChanged => {
            "the role of the client's login token was removed or changed; the client \
             must log in again"
        }
        AuthenticationError::InvalidSignature => {
            "the AWS signature is missing or wrong: check access key and secret of the client, \
             and that no proxy changes the Host header"
        }
        AuthenticationError::SkewedClock => {
            "the time of the AWS signature is more than 5 minutes off: set the clock of the \
             client, or of this server"
        }
        AuthenticationError::OtherHost => {
            "the request is signed for a host that 'aws_kms.hosts' does not list"
        }
        AuthenticationError::UntrustedSecret => {
            "the admin cannot sign requests: a client may know the secret, because it \
             was not the admin or a server that created the key 'aws_kms.clients_key'; \
             replace the key (see connect/aws-kms.md)"
        }
        AuthenticationError::SeveralCertificates => {
            "the client sends several certificates of its own: keep only one in its file"
        }
        AuthenticationError::NoCertificate => "the client has no identity",
    }
}
