//! Audit records for changes that the server makes to keys without a request that names them:
//! scheduled rotations, expired keys, predefined keys and the keys of a merge.
//!
//! Predefined keys are listed in the configuration, and are created if they don't exist. A merge
//! adds keys from a snapshot file to the cluster.
//!
//! The audit log has only one format for records, so each change is recorded as if a request
//! without a client had made it. The method `SERVER` distinguishes it from real requests.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use keswick_base::clock::Timestamp;
use keswick_base::trace::RequestTrace;
use parking_lot::Mutex;

use super::audit_log::{AuditLog, PendingWrite};
use super::record::{Detail, RequestOutcome, RequestRecord, ResponseDelivery};

/// Value of the `method` field. No route has this method.
const METHOD: &str = "SERVER";

/// A change that the server has made to a key.
pub struct OwnChange<'a> {
    /// Path of the route that makes the same change, without the key name.
    pub route: &'static str,
    /// Name of the key.
    pub key: &'a str,
    /// Number of the version that was added or erased, or `None` if the change concerns the whole
    /// key.
    pub version: Option<u32>,
    /// Why the server has made the change.
    pub cause: &'static str,
}

/// Writes the audit records of the server's own changes. Clones share their state.
#[derive(Clone, Default)]
pub struct OwnChangeRecorder(Arc<Mutex<Destination>>);

/// Where the records go.
enum Destination {
    /// The audit log is not open yet. Only predefined keys are created that early, so the list is
    /// short.
    Waiting(Vec<RequestRecord<'static>>),
    /// The audit log, or `None` if the server has none.
    Known(Option<AuditLog>),
}

impl Default for Destination {
    fn default() -> Self {
        Self::Waiting(Vec::new())
    }
}

impl OwnChangeRecorder {
    /// Writes the records so far and all later ones to `log`. Discards them if `log` is `None`.
    pub fn connect(&self, log: Option<&AuditLog>) {
        let earlier = std::mem::replace(&mut *self.0.lock(), Destination::Known(log.cloned()));
        if let (Destination::Waiting(records), Some(log)) = (earlier, log) {
            records.iter().for_each(|record| log.submit(record));
        }
    }

    /// Returns whether the server must postpone its own changes, because the audit log is in
    /// required mode and is unwritable.
    pub fn must_wait(&self) -> bool {
        matches!(&*self.0.lock(), Destination::Known(Some(log)) if log.refuses(Instant::now()))
    }

    /// Writes the record of `change`.
    pub async fn record(&self, change: OwnChange<'_>) {
        self.record_all([change]).await;
    }

    /// Submits a record for each of `changes`. In required mode, then waits for the write of the
    /// last record only, because the earlier ones were submitted before it.
    pub async fn record_all(&self, changes: impl IntoIterator<Item = OwnChange<'_>>) {
        let last_write = changes
            .into_iter()
            .filter_map(|change| self.submit(&change))
            .last();
        if let Some(last_write) = last_write {
            // Ignore the error: the records wait in memory, and the changes can't be undone.
            let _ = last_write.done().await;
        }
    }

    /// Submits the record of `change`, or keeps it until the audit log is open. Returns the pending
    /// write if the log is open and in required mode.
    fn submit(&self, change: &OwnChange<'_>) -> Option<PendingWrite> {
        let mut details = vec![("cause", Detail::text(change.cause))];
        if let Some(number) = change.version {
            details.push(("version", Detail::Text(number.to_string())));
        }

        let record = RequestRecord {
            time: Timestamp::now(),
            // The empty identity means that there is no client.
            identity: Cow::Borrowed(""),
            policy: None,
            method: Cow::Borrowed(METHOD),
            path: Cow::Owned(format!("{}{}", change.route, change.key)),
            key_at: Some(change.route.len()),
            details,
            outcome: RequestOutcome::Allowed,
            status: 200,
            answer: ResponseDelivery::Sent,
            latency: Duration::ZERO,
            remote: None,
            trace: RequestTrace::begin(None),
        };

        match &mut *self.0.lock() {
            Destination::Waiting(records) => {
                records.push(record);
                None
            }
            Destination::Known(Some(log)) => log.submit_change(&record),
            Destination::Known(None) => None,
        }
    }
}
