//! The handle that the API uses to submit audit events. If the bounded queue is full, requests are
//! rejected so that no event is dropped.
//!
//! The audit actor takes each [audit event](crate::audit::AuditEvent) from the queue, and sends it
//! to the console and to the subscribers of `/v1/log/audit`. An *audit record* is the line about
//! one request in the [`AuditLog`], which is an optional file. Records don't pass through the
//! queue.

use std::sync::Arc;

use keswick_base::limits::LOG_SUBSCRIBERS_MAX;
use tokio::sync::{broadcast, mpsc};

use super::audit_log::AuditLog;
use super::event::AuditEvent;
use super::own_changes::OwnChangeRecorder;

/// The audit event queue is full, so the audited operation must not run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the audit log is overloaded")]
pub struct Overloaded;

/// A slot in the audit event queue, reserved before the audited operation runs.
pub struct AuditPermit(mpsc::OwnedPermit<AuditEvent>);

impl AuditPermit {
    /// Submits `event` in the reserved slot.
    pub fn record(self, event: AuditEvent) {
        self.0.send(event);
    }
}

/// Handle that submits audit events, and gives access to the audit log. Clones share the queue.
#[derive(Clone)]
pub struct AuditSink {
    queue: mpsc::Sender<AuditEvent>,
    subscribers: broadcast::Sender<Arc<AuditEvent>>,
    audit_log: Option<AuditLog>,
    own_changes: OwnChangeRecorder,
}

impl AuditSink {
    pub(super) fn new(
        queue: mpsc::Sender<AuditEvent>,
        subscribers: broadcast::Sender<Arc<AuditEvent>>,
    ) -> Self {
        // A new recorder buffers its records until it learns whether there is an audit log. Start
        // it without an audit log, until `with_audit_log` sets one.
        let own_changes = OwnChangeRecorder::default();
        own_changes.connect(/* log */ None);

        Self {
            queue,
            subscribers,
            audit_log: None,
            own_changes,
        }
    }

    /// Sets the audit log, which records all requests.
    pub fn with_audit_log(self, audit_log: Option<AuditLog>) -> Self {
        self.own_changes.connect(audit_log.as_ref());
        Self { audit_log, ..self }
    }

    /// Returns the recorder for changes that the server makes by itself, such as rotations.
    pub fn own_changes(&self) -> &OwnChangeRecorder {
        &self.own_changes
    }

    /// Returns the audit log, if one is configured.
    pub fn audit_log(&self) -> Option<&AuditLog> {
        self.audit_log.as_ref()
    }

    /// Reserves a queue slot for one audit event.
    ///
    /// # Errors
    ///
    /// [`Overloaded`] if the queue is full or the audit actor has stopped.
    pub fn reserve(&self) -> Result<AuditPermit, Overloaded> {
        self.queue
            .clone()
            .try_reserve_owned()
            .map(AuditPermit)
            .map_err(|_| Overloaded)
    }

    /// Returns the number of queued events plus reserved slots.
    pub fn queue_len(&self) -> usize {
        self.queue.max_capacity() - self.queue.capacity()
    }

    /// Waits until all reserved queue slots are used or released and the audit actor has received
    /// all events. New reservations fail in the meantime.
    ///
    /// The actor writes each event as soon as it receives it. For a caller on the actor's thread,
    /// all events have therefore been written when this returns.
    pub async fn wait_until_drained(&self) {
        // Ignore the error: it means that the actor has stopped and its queue no longer exists.
        let _ = self.queue.reserve_many(self.queue.max_capacity()).await;
    }

    /// Subscribes to future audit events. Returns `None` if there are too many subscribers. A slow
    /// subscriber loses the oldest events.
    pub fn subscribe(&self) -> Option<broadcast::Receiver<Arc<AuditEvent>>> {
        (self.subscribers.receiver_count() < LOG_SUBSCRIBERS_MAX)
            .then(|| self.subscribers.subscribe())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use keswick_base::clock::Timestamp;
    use keswick_base::identity::Identity;
    use keswick_base::tasks::task;

    use super::*;

    fn event() -> AuditEvent {
        AuditEvent {
            time: Timestamp::ZERO,
            message: String::new(),
            method: String::new(),
            path: String::new(),
            ip: None,
            identity: Identity::unknown(),
            status: 200,
            duration: Duration::ZERO,
        }
    }

    #[tokio::test]
    async fn draining_waits_until_every_event_is_received() {
        let (queue, mut events) = mpsc::channel(3);
        let sink = AuditSink::new(queue, broadcast::channel(1).0);
        sink.wait_until_drained().await;
        let permit = sink.reserve().expect("room");
        let unused_permit = sink.reserve().expect("room");
        let sink_clone = sink.clone();
        let drain_task = task::spawn(async move { sink_clone.wait_until_drained().await });
        tokio::task::yield_now().await;
        assert!(sink.reserve().is_err(), "no new events while it waits");
        permit.record(event());
        drop(unused_permit);
        tokio::task::yield_now().await;
        assert!(!drain_task.is_finished(), "an event is still in the queue");
        assert!(events.recv().await.is_some());
        drain_task.await.expect("drained");
        assert!(sink.reserve().is_ok());
    }
}
