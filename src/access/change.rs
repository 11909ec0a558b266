//! Runs *changes*: the parts of requests that write, for example to the keystore. A change
//! continues if the client disconnects, and always gets an audit record.
//!
//! The change runs in its own task, which takes over the request's audit record:
//!
//! - If the change succeeds, the task writes the record.
//! - If it fails, the task hands the record back to the request, which knows the final status.
//! - If it fails and the request is gone, the record is dropped, which submits it.

use std::future::Future;
use std::time::Instant;

use keswick_base::clock::Timestamp;
use keswick_base::effects::Effects;
use keswick_base::tasks::task;
use keswick_telemetry::request::with_current_request;
use tokio::sync::oneshot;
use tracing::Instrument as _;

use crate::audit::{
    AuditEvent, AuditLog, AuditLogUnwritable, Detail, Overloaded, RequestOutcome, RequestRecord,
    ResponseDelivery,
};
use crate::guard::Guard;
use crate::request::{Failure, Request, is_result_unknown, mark_result_unknown, outcome_of};

/// The pending audit record for a state-changing request. Dropping it submits the record, even if
/// the client has disconnected.
struct PendingAuditRecord {
    audit_log: AuditLog,
    /// The record, or `None` once it is written or handed back to the request.
    record: Option<RequestRecord<'static>>,
    /// Whether the client is unknown, meaning that it has no policy and is not the admin. Audit
    /// records for its failed requests are rate-limited. Such a client can make a few changes, such
    /// as submitting a key share, and these are always recorded if they succeed.
    is_unknown_client: bool,
    /// When the request arrived.
    received: Instant,
    /// Tracks whether the change has begun or completed a write to the Raft log or a keystore. This
    /// shows whether a failed change may still have been made.
    effects: Effects,
}

impl PendingAuditRecord {
    /// Marks the change as failed. The audit record is submitted on drop, unless it is reattached
    /// to the request first.
    fn failed(&mut self, failure: &impl Failure) {
        self.finish_record(|record| {
            record.status = failure.status();
            record.outcome = outcome_of(failure);
        });
    }

    /// Writes the audit record of a successful change.
    ///
    /// # Errors
    ///
    /// [`AuditLogUnwritable`] if the record is mandatory and can't be written. The client must not
    /// get a success response then.
    async fn succeeded(mut self, is_client_connected: bool) -> Result<(), AuditLogUnwritable> {
        self.finish_record(|record| {
            record.status = 200;
            record.outcome = RequestOutcome::Allowed;
            // Otherwise, the record keeps its initial value, which says that the response was lost.
            if is_client_connected {
                record.answer = ResponseDelivery::Sent;
            }
        });

        let record = self.record.take();
        match record.and_then(|record| self.audit_log.submit_change(&record)) {
            Some(written) => written.done().await,
            None => Ok(()),
        }
    }

    /// Sets the record's end time and latency to the present, and applies `update` to it.
    fn finish_record(&mut self, update: impl FnOnce(&mut RequestRecord<'static>)) {
        if let Some(record) = &mut self.record {
            record.time = Timestamp::now();
            record.latency = self.received.elapsed();
            update(record);
        }
    }
}

/// Submits the record of a change that has failed or panicked, if its request can't do that.
impl Drop for PendingAuditRecord {
    fn drop(&mut self) {
        let Some(mut record) = self.record.take() else {
            return;
        };
        let is_rate_limited =
            self.is_unknown_client && !self.audit_log.should_record_unknown_client(record.outcome);
        if is_rate_limited {
            return;
        }

        if is_result_unknown(&self.effects, record.status) {
            mark_result_unknown(&mut record);
        }
        self.audit_log.submit(&record);
    }
}

impl Request<'_> {
    /// Detaches the audit record from the request, so that a longer-lived task can write it.
    /// Returns `None` if no record is needed.
    fn detach_record(&self, effects: &Effects) -> Option<PendingAuditRecord> {
        let audit_log = self.take_audit_obligation()?.clone();
        // If the task panics, the audit log gets this placeholder outcome.
        let record = self.record(RequestOutcome::Failed, 503, ResponseDelivery::Lost);
        Some(PendingAuditRecord {
            audit_log,
            record: Some(record.into_owned()),
            is_unknown_client: self.is_unknown_client,
            received: self.info.received,
            effects: effects.clone(),
        })
    }

    /// Hands the audit record back to the request after a failed change.
    fn reattach_record(&self, mut change: PendingAuditRecord) {
        // Discard the detached record, so that dropping `change` submits nothing. The request
        // builds a new record when it ends.
        change.record = None;
        self.is_record_pending.set(true);
    }
}

impl Guard {
    /// Runs `work` in a task that continues if the client disconnects, and writes the request's
    /// audit record. On success, also emits an audit event with the text that `message` returns.
    ///
    /// # Errors
    ///
    /// The errors of `work`. [`Overloaded`] if the queue of audit events is full, in which case
    /// `work` doesn't run. [`AuditLogUnwritable`] if the record is mandatory and can't be written.
    pub async fn run_audited<T, E>(
        &self,
        request: &Request<'_>,
        message: impl FnOnce(&T) -> String + Send + 'static,
        work: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: Failure + From<Overloaded> + From<AuditLogUnwritable> + Send + 'static,
    {
        self.run_audited_with_version(request, message, |_| None, work)
            .await
    }

    /// Runs `work` like [`Self::run_audited`]. If `version` returns a text for the result, such as
    /// the number of a new key version, the audit record gets it as its field `version`.
    ///
    /// # Errors
    ///
    /// The same errors as [`Self::run_audited`].
    pub async fn run_audited_with_version<T, E>(
        &self,
        request: &Request<'_>,
        message: impl FnOnce(&T) -> String + Send + 'static,
        version: fn(&T) -> Option<String>,
        work: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: Failure + From<Overloaded> + From<AuditLogUnwritable> + Send + 'static,
    {
        let received = request.info.received;
        let method = request.info.method.to_owned();
        let path = request.info.path.clone().into_owned();
        let ip = request.info.peer.ip;
        let identity = request.identity().clone();

        let make_event = move |result: &T| {
            Some(AuditEvent {
                time: Timestamp::now(),
                message: message(result),
                method,
                path,
                ip,
                identity,
                status: 200,
                duration: received.elapsed(),
            })
        };

        // Box the future: changes are rare, and it would otherwise enlarge the future of every
        // request.
        self.run_change(make_event, version, request, Box::pin(work))
            .await
    }

    /// Runs `work` in a task that continues if the client disconnects, and writes the request's
    /// audit record. Emits no audit event.
    ///
    /// # Errors
    ///
    /// The same errors as [`Self::run_audited`].
    pub async fn run_recorded<T, E>(
        &self,
        request: &Request<'_>,
        work: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: Failure + From<Overloaded> + From<AuditLogUnwritable> + Send + 'static,
    {
        // The two closures select no audit event and no `version` field.
        self.run_change(|_| None, |_| None, request, work).await
    }

    /// Runs `work`, writes the audit record, and emits the audit event that `make_event` returns,
    /// if any.
    ///
    /// A slot in the event queue is reserved first and released last, even if there is no event.
    /// Shutdown waits for all reserved slots before it closes the logs, so no change loses its
    /// record.
    async fn run_change<T, E>(
        &self,
        make_event: impl FnOnce(&T) -> Option<AuditEvent> + Send + 'static,
        version: fn(&T) -> Option<String>,
        request: &Request<'_>,
        work: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: Failure + From<Overloaded> + From<AuditLogUnwritable> + Send + 'static,
    {
        let event_slot = self.audit.reserve()?;
        let effects = request.effects.get_or_init(Effects::default);
        let mut record = request.detach_record(effects);
        let (sender, receiver) = oneshot::channel();

        // The work continues if the request times out. Count it as an unfinished write until it
        // ends, so that such a request reports that the change may still be made.
        let write = effects.begin_write();
        // Let the writes within `work` report to `effects` too.
        let work = effects.track(work);

        let task = async move {
            let result = work.await;
            write.settle(result.is_ok());

            let version = result.as_ref().ok().and_then(version).map(Detail::Text);
            if let Some(pending) = &mut record
                && let Some(version) = version
            {
                pending.finish_record(|record| record.details.push(("version", version)));
            }

            let event = result.as_ref().ok().and_then(make_event);
            let is_client_connected = !sender.is_closed();
            let response = record_change_result(result, record, is_client_connected).await;

            // Without an event, hold the slot until after the `send` below, which may submit the
            // audit record. Shutdown must not close the audit log before that.
            let unused_slot = match event {
                Some(event) => {
                    event_slot.record(event);
                    None
                }
                None => Some(event_slot),
            };

            // Ignore the error: the request was cancelled. If the change has failed, dropping the
            // result submits its audit record.
            let _ = sender.send(response);
            drop(unused_slot);
        };

        // Spawn on the shared runtime, because the current thread exits at shutdown as soon as its
        // connections close.
        drop(task::spawn_unsupervised_on(
            &self.runtime,
            with_current_request(task.in_current_span()),
        ));

        match receiver.await {
            Ok((result, record)) => {
                if let Some(record) = record {
                    request.reattach_record(record);
                }
                result
            }
            // The task has ended without a result, because it has panicked or the process is
            // exiting. The outcome of the work is unknown, so fail with the error for a server that
            // is temporarily unavailable.
            Err(_) => Err(Overloaded.into()),
        }
    }
}

/// Writes the audit record if the change succeeded. If it failed, returns the record unwritten,
/// because the request decides on the final status of its response.
async fn record_change_result<T, E: Failure + From<AuditLogUnwritable>>(
    result: Result<T, E>,
    record: Option<PendingAuditRecord>,
    is_client_connected: bool,
) -> (Result<T, E>, Option<PendingAuditRecord>) {
    match (result, record) {
        (Ok(value), Some(record)) => {
            let recorded = record.succeeded(is_client_connected).await;
            (recorded.map(|()| value).map_err(E::from), None)
        }
        (Err(error), Some(mut record)) => {
            record.failed(&error);
            (Err(error), Some(record))
        }
        (result, None) => (result, None),
    }
}
