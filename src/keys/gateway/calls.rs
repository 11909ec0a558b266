//! Wraps each keystore call with a timeout, metrics and a tracing span.

use std::mem::DropGuard;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use keswick_base::cluster_error::ClusterError;
use keswick_base::limits::STORE_CALL_TIMEOUT;
use keswick_base::name::{KeyName, OwnedKeyName};
use keswick_base::tasks::task;
use keswick_keystore::command::{Change, ChangeOutcome, KeyCommand};
use keswick_keystore::kes::KesStore;
use keswick_keystore::unavailable::cluster_unavailable;
use keswick_keystore::versions::{DeletedPage, StoredKey};
use keswick_keystore::{Extension, Freshness, Page, StoreError};
use keswick_state_machine::AliasTarget;
use keswick_telemetry::request::with_current_request;
use keswick_telemetry::traces::child_span;
use tokio::time::Instant;
use tracing::field::Empty;
use tracing::{Instrument as _, Span};

use super::handle::{CurrentStore, KeystoreHandle, SHORT_NAME, StoreStatus, timed_out};
use super::health::{CallOutcome, Health, StoreCall};
use super::pending_keys::KeyIsPending;
use crate::limits::REMOTE_LISTING_TIMEOUT;

/// Timeout for a keystore status request.
const STORE_STATUS_TIMEOUT: Duration = Duration::from_secs(10);

impl KeystoreHandle {
    /// Executes a key change in the caller's task.
    ///
    /// The task must run on the gateway's runtime and must not be cancelled when a client
    /// disconnects. It must call `KeyCache::invalidate_after` afterwards.
    ///
    /// # Errors
    ///
    /// Fails if [`KeyStore::change`](keswick_keystore::KeyStore::change) fails or times out. The
    /// key may have changed despite the error.
    pub async fn change(&self, command: &KeyCommand) -> Result<ChangeOutcome, StoreError> {
        let (operation, verb) = StoreCall::of(&command.change);
        let span = keystore_span(verb, Some(command.name()));
        let current = self.current();
        let note = self.note();
        let call = note.change(&*current.store, command);
        let result = self.run(operation, &current.health, span, call).await;

        let is_outage = result.as_ref().is_err_and(StoreError::is_transient);
        if matches!(command.change, Change::Delete) && !is_outage {
            self.update_note().await;
        }
        result
    }

    /// Brings the [`KeystoreNote`](super::KeystoreNote) up to date after keys were deleted, or
    /// created elsewhere. Returns whether a keystore that needs a note still has none.
    pub async fn update_note(&self) -> bool {
        self.note().update(&*self.current().store).await
    }

    /// Reads all versions of a key from the given keystore, using
    /// [`VersionedStore::get_all`](keswick_keystore::VersionedStore::get_all). A cluster node that
    /// lacks the version `wanted` catches up with the leader first.
    pub(crate) async fn get_from(
        &self,
        current: Arc<CurrentStore>,
        name: KeyName<'_>,
        wanted: u32,
    ) -> Result<StoredKey, StoreError> {
        // A *pending* key is listed in the configuration, but this node has yet to create it. Its
        // absence is reported as a retryable error. Check before the read, because the creation may
        // finish while the read is in flight.
        let is_pending = self.is_pending(name);

        let health = Arc::clone(&current.health);
        let key = OwnedKeyName::from(name);
        let note = self.note();
        let call = async move {
            let read = current.store.get_all(key.borrowed(), wanted);
            note.observe(&*current.store, key.borrowed(), read).await
        };
        let span = keystore_span("get", Some(name));
        let result = self
            .spawn(StoreCall::Get, Arc::clone(&health), span, call)
            .await;
        health.record_key_read(name, &result);

        match result {
            Err(StoreError::NotFound) if is_pending => Err(KeyIsPending.into()),
            result => result,
        }
    }

    /// Calls [`VersionedStore::catch_up`](keswick_keystore::VersionedStore::catch_up) on the given
    /// keystore.
    pub(crate) async fn catch_up(
        &self,
        current: Arc<CurrentStore>,
    ) -> Result<Option<u64>, StoreError> {
        let Extension::Versioned(store) = current.store.extension() else {
            return Ok(None);
        };
        let Some(call) = store.catch_up() else {
            return Ok(None);
        };

        let span = keystore_span("catch up", None);
        let result = self.run(StoreCall::Get, &current.health, span, call).await;
        result.map(Some)
    }

    /// Lists key names with [`KeyStore::list`](keswick_keystore::KeyStore::list).
    ///
    /// # Errors
    ///
    /// Fails if the keystore call fails or times out.
    pub async fn list(
        &self,
        prefix: &str,
        start: Option<String>,
        limit: usize,
    ) -> Result<Page, StoreError> {
        let current = self.current();
        let prefix = prefix.to_owned();
        let note = self.note();
        let call = async move {
            let page = current.store.list(&prefix, start.as_deref(), limit).await?;
            if page.names.is_empty() {
                note.check(&*current.store).await?;
            }
            Ok(page)
        };
        self.read(StoreCall::List, "list", None, call).await
    }

    /// Lists removed keys with
    /// [`VersionedStore::list_deleted`](keswick_keystore::VersionedStore::list_deleted).
    ///
    /// # Errors
    ///
    /// Fails if the keystore call fails or times out.
    pub async fn list_deleted(
        &self,
        prefix: &str,
        start: Option<String>,
        limit: usize,
    ) -> Result<DeletedPage, StoreError> {
        let current = self.current();
        let prefix = prefix.to_owned();
        let call = async move {
            current
                .store
                .list_deleted(&prefix, start.as_deref(), limit)
                .await
        };
        self.read(StoreCall::List, "list", None, call).await
    }

    /// Looks up an alias with
    /// [`VersionedStore::find_alias`](keswick_keystore::VersionedStore::find_alias). The lookup
    /// runs in the caller's task, because it usually reads only this node's memory.
    ///
    /// # Errors
    ///
    /// Fails if the cluster has to confirm the result and is unavailable.
    pub async fn find_alias(
        &self,
        alias: &str,
        freshness: Freshness,
    ) -> Result<Option<AliasTarget>, StoreError> {
        self.current().store.find_alias(alias, freshness).await
    }

    /// Lists aliases with
    /// [`VersionedStore::list_aliases`](keswick_keystore::VersionedStore::list_aliases), in the
    /// caller's task.
    ///
    /// # Errors
    ///
    /// Fails if the cluster is unavailable.
    pub async fn list_aliases(
        &self,
        start: &str,
        limit: usize,
    ) -> Result<Vec<(String, AliasTarget)>, StoreError> {
        self.current().store.list_aliases(start, limit).await
    }

    /// Queries the given keystore's status, even if the last probe failed.
    pub(crate) async fn query_status(
        &self,
        current: Arc<CurrentStore>,
    ) -> Result<Duration, StoreError> {
        let health = Arc::clone(&current.health);
        let note = self.note();
        let call = async move {
            note.recheck(&*current.store).await?;
            current.store.status().await
        };
        let span = keystore_span("status", None);
        self.spawn(StoreCall::Status, health, span, call).await
    }

    /// Returns the client for the central KES server that acts as the keystore, or `None` for other
    /// keystores. Calls on this client should go through [`Self::read`].
    pub fn central(&self) -> Option<KesStore> {
        self.store().central().cloned()
    }

    /// Returns whether this server is a [sidecar](keswick_keystore::kes::KesStore).
    pub fn is_sidecar(&self) -> bool {
        self.store().central().is_some_and(KesStore::is_sidecar)
    }

    /// Runs a read-only keystore call. `operation` labels the call in metrics. `verb` and `name`
    /// appear in its tracing span.
    ///
    /// # Errors
    ///
    /// Fails if `call` fails or times out.
    pub async fn read<T: Send + 'static>(
        &self,
        operation: StoreCall,
        verb: &'static str,
        name: Option<KeyName<'_>>,
        call: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> Result<T, StoreError> {
        self.spawn(operation, self.health(), keystore_span(verb, name), call)
            .await
    }

    /// Runs the use of a key at the central server like [`Self::read`], but in the caller's task. A
    /// server whose keystore is a central server does this for each request, and waking other
    /// threads would double the request's cost.
    pub(crate) async fn forward<T>(
        &self,
        verb: &'static str,
        name: KeyName<'_>,
        call: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let span = keystore_span(verb, Some(name));
        self.run(StoreCall::Use, &self.health(), span, call).await
    }

    /// Runs `call` in its own task, which keeps the keystore's connections off the HTTP workers.
    async fn spawn<T: Send + 'static>(
        &self,
        operation: StoreCall,
        health: Arc<Health>,
        span: Span,
        call: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> Result<T, StoreError> {
        let gateway = self.clone();
        let call = async move { gateway.run(operation, &health, span, call).await };
        let handle = task::spawn_unsupervised_on(self.runtime(), with_current_request(call));

        // Abort a listing when its caller is cancelled. Otherwise a client could pile up running
        // listings by cancelling them.
        let _abort = (operation == StoreCall::List)
            .then(|| DropGuard::new(handle.abort_handle(), |task| task.abort()));
        handle
            .await
            .unwrap_or_else(|cancelled| Err(failed(cancelled)))
    }

    /// Runs `call` with a timeout and records its outcome. A panic in the keystore becomes an
    /// error.
    async fn run<T>(
        &self,
        operation: StoreCall,
        health: &Health,
        span: Span,
        call: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let timeout = match operation {
            StoreCall::Status => STORE_STATUS_TIMEOUT,
            // A circuit breaker shows that the keystore is remote.
            StoreCall::List if self.store().circuit().is_some() => REMOTE_LISTING_TIMEOUT,
            _ => STORE_CALL_TIMEOUT,
        };

        let started_at = Instant::now();
        let call = AssertUnwindSafe(call.instrument(span.clone())).catch_unwind();
        let result = match tokio::time::timeout(timeout, call).await {
            Ok(Ok(result)) => result,
            Ok(Err(_panic)) => Err(failed("the call of the keystore panicked")),
            // Each step of a cluster operation has its own timeout, but several slow steps can
            // together exceed this one. Report that like any other timeout of the cluster.
            Err(_elapsed) if self.store().describe().is_cluster() => {
                Err(cluster_unavailable(ClusterError::TimedOut))
            }
            Err(_elapsed) => Err(timed_out(timeout)),
        };

        let outcome = self.record_call_result(operation, health, &result, started_at.elapsed());
        record_span_outcome(&span, outcome);
        result
    }

    /// Records the outcome of a keystore call. Triggers a status probe if the outcome suggests that
    /// the keystore has gone offline or come back.
    fn record_call_result<T>(
        &self,
        operation: StoreCall,
        health: &Health,
        result: &Result<T, StoreError>,
        time: Duration,
    ) -> CallOutcome {
        let outcome = health.record_call(operation, result, time);
        self.shared.calls.count(operation, outcome, time);

        let contradicts_status = match self.status() {
            StoreStatus::Online => outcome.is_outage() || outcome == CallOutcome::Failed,
            StoreStatus::Offline => outcome == CallOutcome::Ok,
        };
        // A status call may be the probe itself, which must not trigger another one.
        if contradicts_status && operation != StoreCall::Status {
            self.shared.probe_requested.notify_one();
        }

        outcome
    }
}

/// Creates the span of a keystore call. The span may contain key names but never key material.
fn keystore_span(operation: &'static str, name: Option<KeyName<'_>>) -> Span {
    child_span!(
        "keystore",
        otel.name = format!("keystore {operation}"),
        otel.status_code = Empty,
        error.type = Empty,
        kes.keystore.operation = operation,
        kes.keystore.outcome = Empty,
        kes.key.name = name.map(KeyName::as_str),
    )
}

fn record_span_outcome(span: &Span, outcome: CallOutcome) {
    if span.is_disabled() {
        return;
    }

    span.record("kes.keystore.outcome", outcome.as_str());
    if outcome.is_outage() {
        span.record("otel.status_code", "ERROR");
        span.record("error.type", outcome.as_str());
    }
}

fn failed(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> StoreError {
    let store = SHORT_NAME;
    let source = source.into();
    StoreError::Failed { store, source }
}
