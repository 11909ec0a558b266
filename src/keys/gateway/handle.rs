//! Holds the keystore in use, replaces it, and tracks whether it is online.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use keswick_base::limits::STORE_CALL_TIMEOUT;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_base::text::redaction::redact_urls;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_http_client::CircuitView;
use keswick_keystore::migration::MigrationView;
use keswick_keystore::{Extension, KeyStore, StoreDescription, StoreError};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::failure_log::FailureLog;
use super::health::{CallCounters, CallOutcome, CallStatistics, Health, HealthView};
use super::keystore_note::KeystoreNote;

/// Keystore name to use in errors that originate in the gateway. It matches MinIO KES.
pub(super) const SHORT_NAME: &str = "kes";

/// Result of the last *status probe*: a request to the keystore that decides whether it counts as
/// online.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreStatus {
    /// The last probe succeeded, or there has been no probe yet.
    Online,
    /// The last probe failed.
    Offline,
}

/// The *gateway*: the handle through which this server makes all calls to the keystore in use.
/// Clones share the keystore.
///
/// Every call has a timeout, metrics and a span.
#[derive(Clone)]
pub struct KeystoreHandle {
    pub(super) shared: Arc<GatewayShared>,
}

pub(super) struct GatewayShared {
    current: Published<CurrentStore>,
    /// Copy of the current keystore's generation number, cached for the hot path.
    generation: AtomicU64,
    /// Whether the current keystore ignores the case of key names. Cached for the hot path.
    ignores_case: AtomicBool,
    /// When the keystore went offline, or `None` if it is online.
    offline_since: watch::Sender<Option<Instant>>,
    /// Triggers a status probe. Notified when a call suggests that the keystore has gone offline or
    /// come back.
    pub(super) probe_requested: Notify,
    pub(super) calls: CallCounters,
    /// Counts requests that failed because of the keystore, so that an outage doesn't flood the
    /// log.
    pub(super) failures: FailureLog,
    /// Number of requests to which the keystore has responded with an error since the last summary
    /// of `failures`.
    pub(super) errors: AtomicU64,
    /// Counts requests that timed out or hit a load limit, whether or not the keystore is online.
    pub(super) refusals: FailureLog,
    /// Names of the keys from the configuration that a task is still creating. That task owns the
    /// list, so the weak reference expires when the task ends.
    pub(super) pending_keys: Published<Weak<Vec<String>>>,
    /// Remembers whether the configured keystore has had keys.
    note: Published<Arc<KeystoreNote>>,
    /// Serializes replacements of `current`.
    writer: Mutex<()>,
    runtime: Handle,
}

/// The keystore together with its generation number. The keystore is closed once it has been
/// replaced and its last call has finished.
pub(crate) struct CurrentStore {
    pub(super) store: Arc<dyn KeyStore>,
    pub(super) health: Arc<Health>,
    generation: u64,
    runtime: Handle,
    /// Whether dropping this value must not close the keystore, because it is already closed or a
    /// later generation still uses it.
    closed: AtomicBool,
}

/// Description and health of the keystore at one point in time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeystoreStatusSnapshot {
    /// The keystore's type and location, without passwords.
    pub description: StoreDescription,
    /// Health of the keystore, based on recent calls.
    pub health: HealthView,
    /// State of the circuit breaker, or `None` if the keystore has no circuit breaker.
    pub circuit: Option<CircuitView>,
    /// Progress of the migration to another keystore, or `None` if there is no migration.
    pub migration: Option<MigrationView>,
}

impl CurrentStore {
    /// Returns the [keystore generation](KeystoreHandle::generation).
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns whether the keystore supports multiple versions of a key.
    pub(crate) fn has_versions(&self) -> bool {
        self.store.has_versions()
    }
}

impl Drop for CurrentStore {
    fn drop(&mut self) {
        if !self.closed.load(Ordering::Acquire) {
            // Does nothing if the runtime has shut down, in which case the keystore's tasks have
            // ended too.
            drop(task::spawn_unsupervised_on(
                &self.runtime,
                close(Arc::clone(&self.store)),
            ));
        }
    }
}

impl KeystoreStatusSnapshot {
    /// Returns how long the circuit breaker has been open, or `None` if it is closed. Also returns
    /// `None` if the keystore has recovered and the breaker will let the next call through.
    pub fn circuit_open_for(&self) -> Option<Duration> {
        let circuit = self.circuit.as_ref()?;
        // An open breaker stops refusing calls after a pause, but closes only when a call succeeds.
        if circuit.refuses || self.health.failure.is_some() {
            circuit.open_for
        } else {
            None
        }
    }
}

impl KeystoreHandle {
    /// Creates a gateway to `store`. Keystore calls run on `runtime`, which must have time and I/O
    /// enabled.
    pub fn new(store: Arc<dyn KeyStore>, runtime: Handle) -> Self {
        let ignores_case = AtomicBool::new(store.properties().ignores_case);
        let current = CurrentStore {
            store,
            health: Arc::default(),
            generation: 0,
            runtime: runtime.clone(),
            closed: AtomicBool::new(false),
        };

        let shared = GatewayShared {
            current: Published::new(current),
            generation: AtomicU64::new(0),
            ignores_case,
            offline_since: watch::Sender::new(None),
            probe_requested: Notify::new(),
            calls: CallCounters::default(),
            failures: FailureLog::default(),
            errors: AtomicU64::new(0),
            refusals: FailureLog::default(),
            pending_keys: Published::new(Weak::new()),
            note: Published::default(),
            writer: Mutex::new(()),
            runtime,
        };

        Self {
            shared: Arc::new(shared),
        }
    }

    /// Returns the current keystore. Use it only to describe the keystore. Don't make calls on it,
    /// because it is closed when it is replaced.
    pub fn store(&self) -> Arc<dyn KeyStore> {
        Arc::clone(&self.shared.current.load().store)
    }

    /// Makes all calls use `note`, which belongs to the configured keystore.
    pub fn use_note(&self, note: &Arc<KeystoreNote>) {
        self.shared.note.publish(Arc::clone(note));
    }

    pub(super) fn note(&self) -> Arc<KeystoreNote> {
        Arc::clone(&self.shared.note.load())
    }

    /// Returns the *keystore generation*: a counter that each cached key stores, so increasing it
    /// invalidates all cached keys at once. It increases whenever the keystore is replaced or
    /// cached keys are invalidated.
    ///
    /// Hot path: one atomic load.
    pub fn generation(&self) -> u64 {
        self.shared.generation.load(Ordering::Acquire)
    }

    /// Returns whether the keystore ignores the case of key names. See
    /// [`KeystoreGuarantees`](keswick_keystore::KeystoreGuarantees).
    ///
    /// Hot path: one atomic load.
    pub fn ignores_case(&self) -> bool {
        self.shared.ignores_case.load(Ordering::Acquire)
    }

    /// Returns whether the keystore supports multiple versions of a key.
    pub fn has_versions(&self) -> bool {
        self.shared.current.load().has_versions()
    }

    /// Returns the result of the last probe.
    pub fn status(&self) -> StoreStatus {
        match self.offline_since() {
            Some(_) => StoreStatus::Offline,
            None => StoreStatus::Online,
        }
    }

    /// Returns when the keystore went offline, or `None` if it is online.
    pub fn offline_since(&self) -> Option<Instant> {
        *self.shared.offline_since.borrow()
    }

    /// Subscribes to changes of `offline_since`.
    pub(crate) fn watch_offline(&self) -> watch::Receiver<Option<Instant>> {
        self.shared.offline_since.subscribe()
    }

    /// Returns the description and health of the keystore.
    pub fn view(&self) -> KeystoreStatusSnapshot {
        let current = self.current();
        let description = current.store.describe();
        let migration = match current.store.extension() {
            Extension::Migration(migration) => migration.view(),
            _ => None,
        };

        KeystoreStatusSnapshot {
            description: StoreDescription {
                location: redact_urls(&description.location),
                ..description
            },
            health: current.health.view(),
            circuit: current.store.circuit(),
            migration: migration.map(|view| MigrationView {
                to: redact_urls(&view.to),
                ..view
            }),
        }
    }

    /// Returns keystore call statistics since startup, grouped by operation and outcome.
    pub fn calls(&self) -> Vec<CallStatistics> {
        self.shared.calls.view()
    }

    /// Queries the keystore's status and returns the latency. Skips the query if the keystore is
    /// known to be offline.
    ///
    /// # Errors
    ///
    /// Fails if the query fails or times out. Returns [`Self::known_failure`] if the query is
    /// skipped.
    pub async fn probe_now(&self) -> Result<Duration, StoreError> {
        match self.known_failure() {
            Some(error) => Err(error),
            None => self.query_status(self.current()).await,
        }
    }

    /// Returns an error if the keystore is known to be offline.
    ///
    /// This is the case if the last probe failed and no call has succeeded since. The error has the
    /// same kind as the last failure.
    pub fn known_failure(&self) -> Option<StoreError> {
        match self.status() {
            StoreStatus::Online => None,
            StoreStatus::Offline => {
                // A call that has succeeded since the probe has cleared the failure.
                let failure = self.current().health.view().failure?;
                Some(offline_error(failure.outcome))
            }
        }
    }

    /// Triggers a status probe if the keystore is considered offline. Other components call this
    /// when they see the keystore respond.
    pub fn probe_if_offline(&self) {
        if self.status() == StoreStatus::Offline {
            self.shared.probe_requested.notify_one();
        }
    }

    /// Closes the keystore at shutdown. Later calls may fail.
    pub async fn close(&self) {
        let current = self.current();
        if !current.closed.swap(true, Ordering::AcqRel) {
            close(Arc::clone(&current.store)).await;
        }
    }

    /// Returns the current keystore and its generation, for use with [`Self::get_from`].
    pub(crate) fn current(&self) -> Arc<CurrentStore> {
        self.shared.current.load_full()
    }

    /// Checks that the keystore serves requests, by querying its status and rereading a recently
    /// used key.
    ///
    /// The status alone is not enough, because many services report it even to clients whose other
    /// requests they reject.
    pub(crate) async fn check_serves_requests(
        &self,
        current: Arc<CurrentStore>,
    ) -> Result<Duration, StoreError> {
        let latency = self.query_status(Arc::clone(&current)).await?;
        let Some(sample) = current.health.probe_key() else {
            return Ok(latency);
        };

        match self
            .get_from(current, sample.borrowed(), FIRST_VERSION)
            .await
        {
            Err(
                error @ (StoreError::Failed { .. }
                | StoreError::Unreachable { .. }
                | StoreError::Unavailable { .. }),
            ) => Err(error),
            // Any other result, such as "not found", shows that the keystore serves requests.
            _ => Ok(latency),
        }
    }

    /// Queries the given keystore's status. If the keystore has been rejecting calls, also reads a
    /// key as a test.
    pub(super) async fn probe(&self, current: Arc<CurrentStore>) -> Result<Duration, StoreError> {
        if current.health.is_refusing() {
            self.check_serves_requests(current).await
        } else {
            self.query_status(current).await
        }
    }

    /// Waits until a status probe is requested, because the keystore seems to have gone offline or
    /// come back. Only the gateway actor calls this.
    pub(super) async fn wait_for_probe_request(&self) {
        self.shared.probe_requested.notified().await;
    }

    /// Invalidates cached keys if another process has deleted or replaced key files. Only the
    /// gateway actor calls this.
    pub(super) async fn check_for_lost_keys(&self) {
        let current = self.current();
        let check = async move {
            match current.store.files() {
                Some(files) => files.has_external_removals().await,
                None => false,
            }
        };

        // If the task panics or is cancelled, keep the cached keys. The actor repeats the check.
        let has_lost_keys = task::spawn_unsupervised_on(&self.shared.runtime, check)
            .await
            .unwrap_or(false);
        if has_lost_keys {
            tracing::info!(
                "keys were deleted or replaced by another process; reading all keys from the \
                 keystore again"
            );
            self.start_new_generation();
        }
    }

    /// Publishes whether the current keystore is online. Only the gateway actor calls this.
    pub(super) fn publish_status(&self, status: StoreStatus) {
        let since = (status == StoreStatus::Offline).then(Instant::now);
        self.shared.offline_since.send_replace(since);
    }

    /// Increments the generation number without replacing the keystore. This makes caches reload
    /// their keys, which may no longer exist.
    pub fn start_new_generation(&self) {
        let _writer = self.shared.writer.lock();
        let current = self.current();
        // Mark the old generation as closed, so that dropping it doesn't close the keystore, which
        // stays in use.
        current.closed.store(true, Ordering::Release);
        self.publish_store(Arc::clone(&current.store), Arc::clone(&current.health));
    }

    /// Replaces the keystore. Only the gateway actor calls this.
    pub(super) fn replace(&self, store: Arc<dyn KeyStore>) {
        let _writer = self.shared.writer.lock();
        if Arc::ptr_eq(&store, &self.shared.current.load().store) {
            // Replacing a keystore with itself would close it.
            return;
        }

        // The new keystore starts without recorded failures, and counts as online.
        self.publish_store(store, Arc::default());
        self.shared.offline_since.send_replace(None);
    }

    fn publish_store(&self, store: Arc<dyn KeyStore>, health: Arc<Health>) {
        let generation = self.generation() + 1;
        let ignores_case = store.properties().ignores_case;

        // While `ignores_case` is set, the cache treats all spellings of a name as one key, which
        // is the safe choice for any keystore. Therefore set it before publishing a
        // case-insensitive keystore, and clear it only after that keystore is replaced.
        if ignores_case {
            self.shared.ignores_case.store(true, Ordering::Release);
        }

        self.shared.current.publish(CurrentStore {
            store,
            health,
            generation,
            runtime: self.shared.runtime.clone(),
            closed: AtomicBool::new(false),
        });
        self.shared.generation.store(generation, Ordering::Release);

        self.shared
            .ignores_case
            .store(ignores_case, Ordering::Release);
    }

    /// Returns the runtime on which keystore calls run.
    pub fn runtime(&self) -> &Handle {
        &self.shared.runtime
    }

    /// Returns the health tracker of the current keystore.
    pub(super) fn health(&self) -> Arc<Health> {
        Arc::clone(&self.shared.current.load().health)
    }
}

/// Returns the error for a keystore that has not responded within `timeout`.
pub(super) fn timed_out(timeout: Duration) -> StoreError {
    StoreError::Unreachable {
        store: SHORT_NAME,
        source: format!("timed out after {} s", timeout.as_secs()).into(),
    }
}

/// Returns the error for a call that is skipped because the keystore's last probe failed.
fn offline_error(last: CallOutcome) -> StoreError {
    let store = SHORT_NAME;
    let source = "keystore is offline".into();
    match last {
        CallOutcome::Unavailable => StoreError::Unavailable { store, source },
        CallOutcome::Failed => StoreError::Failed { store, source },
        // `Overloaded` and `Ok` are never recorded as failures.
        CallOutcome::Unreachable | CallOutcome::Overloaded | CallOutcome::Ok => {
            StoreError::Unreachable { store, source }
        }
    }
}

async fn close(store: Arc<dyn KeyStore>) {
    let problem = match tokio::time::timeout(STORE_CALL_TIMEOUT, store.close()).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error,
        Err(_elapsed) => timed_out(STORE_CALL_TIMEOUT),
    };
    tracing::error!("Failed to close previous keystore connections: {problem}");
}

#[cfg(test)]
mod tests;
