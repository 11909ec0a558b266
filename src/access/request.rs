//! A request and its pending audit record.
//!
//! Each request that reaches authentication gets one record, whatever its outcome. The caller of
//! [`Request::take_audit_obligation`] must write the record. A request that is dropped before
//! completion writes the record itself.
//!
//! Hot path: one comparison if the audit log is disabled, and no allocation if it is enabled.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell, RefCell};
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use keswick_base::clock::Timestamp;
use keswick_base::effects::Effects;
use keswick_base::identity::Identity;
use keswick_base::text::printable::truncate;
use keswick_base::text::redaction::redact_name;
use keswick_base::trace::RequestTrace;
use keswick_telemetry::traces::SPAN_TARGET;
use keswick_wire::audit_search::RESULT_UNKNOWN;
use keswick_wire::diagnosis::ClientProblemKind;
use tracing::{Instrument as _, Span};

use crate::audit::{
    AuditLog, AuditLogUnwritable, CLIENT_CLOSED_REQUEST, Detail, PendingWrite, RequestOutcome,
    RequestRecord, ResponseDelivery,
};
use crate::caller::Peer;
use crate::client_problems::{ClientProblem, KeyPart};

/// Maximum length of a path in the error log. Clients without any rights can send much longer
/// paths.
const LOGGED_PATH_BYTES_MAX: usize = 512;

/// Maximum length of the reason for a denial in the error log. The reason may repeat the path.
const LOGGED_REASON_BYTES_MAX: usize = 1024;

/// Logs a message with the fields of a request. This is a macro because `tracing` needs the level
/// at compile time.
macro_rules! log {
    ($level:ident, $request:expr, $text:expr) => {
        tracing::$level!(
            req.method = $request.info.method,
            req.path = &*redact_name(truncate(&$request.info.path, LOGGED_PATH_BYTES_MAX)),
            req.ip = %DisplayIp($request.info.peer),
            req.identity = %DisplayIdentity(&$request.identity),
            req.id = %$request.info.trace.request,
            trace.id = %$request.info.trace.trace,
            "{}",
            $text
        )
    };
}

/// An error that can be reported in an audit record.
pub trait Failure {
    /// Returns the HTTP status of the response.
    fn status(&self) -> u16;

    /// Returns whether the client is unauthenticated or lacks the permission.
    fn is_denied(&self) -> bool {
        self.status() == 403
    }
}

/// What a front end knows about a request before authorization.
pub struct RequestInfo<'a> {
    /// HTTP method.
    pub method: &'a str,
    /// Percent-decoded path, as policies match it.
    pub path: Cow<'a, str>,
    /// Byte offset of the key name in `path`, or `None` if the path names no key.
    pub key_at: Option<usize>,
    /// Whether the request only reads the node's status. Such requests are served even if the audit
    /// log can't be written.
    pub is_status_only: bool,
    /// Whether the operation is one that a node may serve while its cluster has no quorum, as in
    /// the phase `decrypt only`. The node then relies on its own copy of the policies, which may be
    /// outdated.
    pub works_without_quorum: bool,
    /// The client that sent the request.
    pub peer: &'a Peer,
    /// Request and trace IDs for spans, log lines and audit records.
    pub trace: RequestTrace,
    /// Span of the request. Disabled if the request is not traced.
    pub span: Span,
    /// When the request arrived.
    pub received: Instant,
}

/// A request and the result of its authorization.
pub struct Request<'a> {
    /// What the front end knew before authorization.
    pub info: RequestInfo<'a>,
    /// Rule that the log advises the operator to add after a denial, instead of the denied path.
    /// The front end sets it if the path has a random key name, which only a wildcard rule can
    /// allow.
    pub rule_to_suggest: Option<&'static str>,
    /// Identity of the client. It is [`Identity::unknown`] until the client has been identified.
    pub(crate) identity: Identity,
    /// Identity that the body of a login request has proven, and the name of its policy.
    pub(crate) login_identity: OnceCell<(Identity, Option<Arc<str>>)>,
    /// Name of the client's policy. Only set if there is an audit log.
    pub(crate) policy: Option<Arc<str>>,
    /// Whether a policy allowed the request, or the client is the admin.
    pub(crate) is_authorized: bool,
    /// Whether this node had caught up with the cluster's policies when it checked the request.
    pub(crate) has_current_policies: bool,
    /// Whether a check has found that the client has no policy and is not the admin. Audit records
    /// for such clients are rate-limited. False if there was no check, as on a public route.
    pub(crate) is_unknown_client: bool,
    /// The audit log, if one is configured.
    pub(crate) audit_log: Option<&'a AuditLog>,
    /// Whether the request's audit record still has to be written.
    pub(crate) is_record_pending: Cell<bool>,
    /// Name of the key whose use has failed, if the body names that key instead of the path.
    failed_key: OnceCell<String>,
    /// Additional fields of the audit record.
    details: RefCell<Vec<(&'static str, Detail)>>,
    /// What the request's changes have written. Empty until the first change begins.
    pub(crate) effects: OnceCell<Effects>,
}

impl<'a> Request<'a> {
    pub(crate) fn new(info: RequestInfo<'a>, audit_log: Option<&'a AuditLog>) -> Self {
        Self {
            info,
            rule_to_suggest: None,
            identity: Identity::unknown(),
            login_identity: OnceCell::new(),
            policy: None,
            is_authorized: false,
            has_current_policies: false,
            is_unknown_client: false,
            audit_log,
            is_record_pending: Cell::new(false),
            failed_key: OnceCell::new(),
            details: RefCell::default(),
            effects: OnceCell::new(),
        }
    }

    /// Returns the client's identity. It is unknown before authorization and on public routes.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns whether a policy allowed the request, or the client is the admin.
    pub fn is_authorized(&self) -> bool {
        self.is_authorized
    }

    /// Returns the key name in the request's path, or `None` if the path names no key.
    pub fn key_name(&self) -> Option<&str> {
        self.info.path.get(self.info.key_at?..)
    }

    /// Records that the request fails because of the key `name`, which its body names.
    pub fn set_failed_key(&self, name: &str) {
        self.failed_key.get_or_init(|| name.to_owned());
    }

    /// Returns the name that [`Self::set_failed_key`] has recorded, if any.
    pub fn failed_key(&self) -> Option<&str> {
        self.failed_key.get().map(String::as_str)
    }

    /// Describes a problem of this request's client, such as a denial, for the error log.
    ///
    /// `has_rights` is whether the client has proven to be an admin or to have a policy. Only such
    /// a client has its own budget of log lines. Other clients share that of their address.
    pub(crate) fn problem<'p>(
        &'p self,
        kind: ClientProblemKind,
        message: &'p str,
        has_rights: bool,
    ) -> ClientProblem<'p> {
        // The topic identifies repetitions: a client's problems with one topic are logged once.
        let has_no_identity = self.identity.is_unknown();
        let topic = if has_rights {
            // Each path, or each missing rule, is a separate problem.
            self.rule_to_suggest.unwrap_or(&self.info.path)
        } else if has_no_identity {
            // Only the message tells such clients apart.
            message
        } else {
            // An identity without a policy is denied for the same reason on every path, so all its
            // problems share one topic.
            ""
        };

        ClientProblem {
            kind,
            identity: &self.identity,
            has_rights,
            ip: self.info.peer.ip,
            topic,
            key: None,
            part: KeyPart::Unknown,
            message,
        }
    }

    /// Returns whether the server has an audit log.
    pub fn is_audited(&self) -> bool {
        self.audit_log.is_some()
    }

    /// Adds the field `name` to the audit record, or replaces it. Call this before the request's
    /// change begins.
    pub fn add_detail(&self, name: &'static str, detail: Detail) {
        let mut details = self.details.borrow_mut();
        details.retain(|(field, _)| *field != name);
        details.push((name, detail));
    }

    /// Returns whether the request may have changed something, or may still do so, although it
    /// fails with `status`.
    pub fn is_result_unknown(&self, status: u16) -> bool {
        let effects = self.effects.get();
        effects.is_some_and(|effects| is_result_unknown(effects, status))
    }

    /// Takes over the job of writing this request's audit record, and returns the audit log.
    /// Returns `None` if auditing is disabled or no record is pending.
    pub(crate) fn take_audit_obligation(&self) -> Option<&'a AuditLog> {
        if self.is_record_pending.replace(false) {
            self.audit_log
        } else {
            None
        }
    }

    /// Builds the audit record of this request.
    pub(crate) fn record(
        &self,
        outcome: RequestOutcome,
        status: u16,
        answer: ResponseDelivery,
    ) -> RequestRecord<'_> {
        let (identity, policy) = match self.login_identity.get() {
            Some((identity, policy)) => (identity, policy),
            None => (&self.identity, &self.policy),
        };

        RequestRecord {
            time: Timestamp::now(),
            identity: Cow::Borrowed(identity.as_str()),
            policy: policy.as_deref().map(Cow::Borrowed),
            method: Cow::Borrowed(self.info.method),
            path: Cow::Borrowed(&*self.info.path),
            key_at: self.info.key_at,
            details: self.details.borrow().clone(),
            outcome,
            status,
            answer,
            latency: self.info.received.elapsed(),
            remote: self.info.peer.ip,
            trace: self.info.trace,
        }
    }

    /// Submits the audit record of a failed request. Call this before responding. Doesn't wait for
    /// the write, because an error response may be sent without a record.
    pub fn failed(&self, failure: &impl Failure) {
        self.submit_failure(
            outcome_of(failure),
            failure.status(),
            ResponseDelivery::Sent,
        );
    }

    /// Submits the audit record for a failed request, if the record is still pending. Leaves it out
    /// if the client is unknown, and the rate limit for such clients is exceeded.
    fn submit_failure(&self, outcome: RequestOutcome, status: u16, answer: ResponseDelivery) {
        let Some(audit_log) = self.take_audit_obligation() else {
            return;
        };

        if !self.is_unknown_client || audit_log.should_record_unknown_client(outcome) {
            let mut record = self.record(outcome, status, answer);
            if self.is_result_unknown(status) {
                mark_result_unknown(&mut record);
            }
            audit_log.submit(&record);
        }
    }

    /// Submits the audit record of a successful request. Call this before responding with `status`.
    ///
    /// # Errors
    ///
    /// [`AuditLogUnwritable`] if the record is mandatory and can't be written. The client must not
    /// get a success response then.
    pub async fn succeeded(&self, status: u16) -> Result<(), AuditLogUnwritable> {
        match self.submit_success(status) {
            None => Ok(()),
            Some(written) => {
                written
                    .done()
                    .instrument(self.step_span("audit write"))
                    .await
            }
        }
    }

    /// Submits the audit record of a successful request, and waits until it and the earlier records
    /// are in the file.
    ///
    /// # Errors
    ///
    /// [`AuditLogUnwritable`] if the write fails or takes too long.
    pub async fn succeeded_and_written(&self) -> Result<(), AuditLogUnwritable> {
        let Some(audit_log) = self.take_audit_obligation() else {
            return Ok(());
        };

        audit_log
            .submit_awaited(&self.record(RequestOutcome::Allowed, 200, ResponseDelivery::Sent))
            .done()
            .await
    }

    /// Submits the audit record for a successful request. Returns the pending write if the response
    /// must wait for it.
    fn submit_success(&self, status: u16) -> Option<PendingWrite> {
        let audit_log = self.take_audit_obligation()?;
        // A successful login is always recorded, although its client was unknown at first.
        let has_rate_limit = self.is_unknown_client && self.login_identity.get().is_none();
        if has_rate_limit && !audit_log.should_record_unknown_client(RequestOutcome::Allowed) {
            return None;
        }

        let record = self.record(RequestOutcome::Allowed, status, ResponseDelivery::Sent);
        // A status request must succeed even if the audit log can't be written, so it never waits.
        if self.info.is_status_only {
            audit_log.submit(&record);
            return None;
        }

        audit_log.submit_success(&record)
    }

    /// Creates a child span for one step of the request.
    pub(crate) fn step_span(&self, name: &'static str) -> Span {
        if self.info.span.is_disabled() {
            Span::none()
        } else {
            tracing::info_span!(
                target: SPAN_TARGET,
                parent: &self.info.span,
                "step",
                otel.name = name
            )
        }
    }

    /// Logs the cause of a failure, which the response doesn't reveal to the client.
    pub fn log_failure(&self, cause: &str) {
        log!(error, self, cause);
    }

    /// Logs why the request was rejected. Logs a warning if `is_new` is true, and a debug message
    /// otherwise.
    pub(crate) fn log_denied(&self, reason: &str, is_new: bool) {
        if is_new {
            log!(warn, self, truncate(reason, LOGGED_REASON_BYTES_MAX));
        } else {
            log!(debug, self, truncate(reason, LOGGED_REASON_BYTES_MAX));
        }
    }
}

/// Records a request that was cancelled because the client disconnected or the connection was
/// closed.
impl Drop for Request<'_> {
    fn drop(&mut self) {
        self.submit_failure(
            RequestOutcome::Failed,
            CLIENT_CLOSED_REQUEST,
            ResponseDelivery::Lost,
        );
    }
}

/// Maps an error to its audit log outcome.
pub(crate) fn outcome_of(failure: &impl Failure) -> RequestOutcome {
    if failure.is_denied() {
        RequestOutcome::Denied
    } else {
        RequestOutcome::Failed
    }
}

/// Returns whether a change with these `effects` may have been made, although it ends with the
/// error `status`.
///
/// If the server has refused the request, only a write that is not
/// [settled](keswick_base::effects::Write) counts. Writes that have succeeded only prepared the
/// refused change, for example by locking the key's name.
pub(crate) fn is_result_unknown(effects: &Effects, status: u16) -> bool {
    // A refusal has a status below `CLIENT_CLOSED_REQUEST` (499), unlike a disconnect or a failure
    // of the server.
    let is_refusal = status < CLIENT_CLOSED_REQUEST;
    if is_refusal {
        effects.has_unsettled_write()
    } else {
        effects.may_have_written()
    }
}

/// Adds to the `record` of a failed change that the change may have been made.
pub(crate) fn mark_result_unknown(record: &mut RequestRecord<'_>) {
    record.outcome = RequestOutcome::Failed;
    let detail = Detail::text(RESULT_UNKNOWN);
    record.details.push(("result", detail));
}

/// Formats a client's IP address for the error log.
struct DisplayIp<'a>(&'a Peer);

impl fmt::Display for DisplayIp<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.ip {
            Some(ip) => ip.fmt(f),
            None => f.write_str("invalid IP"),
        }
    }
}

/// Formats a client's identity for the error log.
struct DisplayIdentity<'a>(&'a Identity);

impl fmt::Display for DisplayIdentity<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_unknown() {
            "<unknown>"
        } else {
            self.0.as_str()
        })
    }
}
