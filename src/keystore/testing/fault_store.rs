//! Test keystore that counts its calls and can be made to fail or hang.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_http_client::{CircuitView, RemoteError};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::command::{ChangeOutcome, KeyCommand};
use crate::fs::AsyncDirectory;
use crate::remote::IntoStoreError as _;
use crate::testing::memory::MemoryStore;
use crate::{
    Extension, KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreError, StoreFuture,
};

/// Kind of keystore operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    Status,
    Create,
    Get,
    Delete,
    List,
    Close,
}

/// Inconsistencies to inject into key listings.
#[derive(Default)]
struct ListingFaults {
    /// A name that listings omit until the given time.
    hidden_name: Option<(String, Instant)>,
    /// A name that listings include although no such key exists.
    phantom_name: Option<String>,
    /// Listing lag that the keystore reports in its properties.
    lag: Duration,
}

/// Wraps an in-memory keystore and injects faults. Without faults it behaves like the inner
/// keystore.
pub struct FaultStore {
    inner: MemoryStore,
    /// While true, every operation fails as unreachable.
    failing: AtomicBool,
    /// While true, `status` succeeds but all other operations fail with "permission denied".
    refusing: AtomicBool,
    /// The rule of [`Self::reject_reads`]: a part of a key name, and an HTTP status.
    rejected_reads: watch::Sender<Option<(&'static str, u16)>>,
    /// While true, operations are paused before they run.
    held: watch::Sender<bool>,
    /// Kind of operation whose response is held back after the operation has run.
    held_responses: watch::Sender<Option<Operation>>,
    listing_faults: Mutex<ListingFaults>,
    started: watch::Sender<usize>,
    calls: [AtomicUsize; 6],
}

impl FaultStore {
    /// Creates an empty keystore without faults.
    pub fn new() -> Arc<Self> {
        Self::from_inner(MemoryStore::new())
    }

    /// Creates an empty keystore with case-insensitive names.
    pub fn ignoring_case() -> Arc<Self> {
        Self::from_inner(MemoryStore::ignoring_case())
    }

    /// Creates an empty keystore that describes itself as a cluster.
    pub fn described_as_cluster() -> Arc<Self> {
        Self::from_inner(MemoryStore::described_as_cluster())
    }

    fn from_inner(inner: MemoryStore) -> Arc<Self> {
        Arc::new(Self {
            inner,
            failing: AtomicBool::new(false),
            refusing: AtomicBool::new(false),
            rejected_reads: watch::Sender::new(None),
            held: watch::Sender::new(false),
            held_responses: watch::Sender::new(None),
            listing_faults: Mutex::default(),
            started: watch::Sender::new(0),
            calls: Default::default(),
        })
    }

    /// Sets whether every operation fails as unreachable.
    pub fn set_failing(&self, failing: bool) {
        self.failing.store(failing, Ordering::SeqCst);
    }

    /// Sets whether every operation except `status` is refused.
    pub fn set_refusing(&self, refusing: bool) {
        self.refusing.store(refusing, Ordering::SeqCst);
    }

    /// With the rule `(text, status)`, all listings and the reads of names that contain `text` fail
    /// with that HTTP status. `None` ends the fault.
    pub fn reject_reads(&self, rule: Option<(&'static str, u16)>) {
        self.rejected_reads.send_replace(rule);
    }

    /// Applies the rule of [`Self::reject_reads`] to a read of `name`, or to a listing if `name` is
    /// `None`.
    fn check_read(&self, name: Option<KeyName<'_>>) -> Result<(), StoreError> {
        match *self.rejected_reads.borrow() {
            Some((text, status)) if name.is_none_or(|name| name.as_str().contains(text)) => {
                let (what, message) = ("read".to_owned(), "injected".to_owned());
                Err(RemoteError::Refused {
                    what,
                    status,
                    message,
                }
                .into_store("fault"))
            }
            _ => Ok(()),
        }
    }

    /// Pauses or resumes operations. A paused operation has not run yet.
    pub fn hold(&self, held: bool) {
        self.held.send_replace(held);
    }

    /// Holds back the responses for one kind of operation. The operations themselves still run.
    pub fn hold_responses(&self, held: Option<Operation>) {
        self.held_responses.send_replace(held);
    }

    /// Hides the key `name` from listings until `lag` has elapsed.
    pub fn hide_from_listings(&self, name: &str, lag: Duration) {
        let mut listing_faults = self.listing_faults.lock();
        listing_faults.hidden_name = Some((name.to_owned(), Instant::now() + lag));
        listing_faults.lag = listing_faults.lag.max(lag);
    }

    /// Sets the listing lag that the keystore reports.
    pub fn set_lag(&self, lag: Duration) {
        self.listing_faults.lock().lag = lag;
    }

    /// Adds `name` to listings, whether or not the key exists.
    pub fn add_to_listings(&self, name: &str) {
        self.listing_faults.lock().phantom_name = Some(name.to_owned());
    }

    /// Returns the number of calls of `operation`.
    pub fn calls(&self, operation: Operation) -> usize {
        self.calls[operation as usize].load(Ordering::SeqCst)
    }

    /// Waits until `count` operations of any kind have been called.
    pub async fn until_called(&self, count: usize) {
        let mut started = self.started.subscribe();
        let reached = started.wait_for(|started| *started >= count);
        let reached = tokio::time::timeout(Duration::from_secs(20), reached).await;
        drop(reached.expect("called in time").expect("a live sender"));
    }

    /// Returns the number of calls of all operations.
    pub fn total(&self) -> usize {
        *self.started.borrow()
    }

    async fn run_with_faults<T>(
        &self,
        operation: Operation,
        inner: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        self.calls[operation as usize].fetch_add(1, Ordering::SeqCst);
        self.started.send_modify(|started| *started += 1);
        until(&self.held, |held| !held).await;
        let result = if self.failing.load(Ordering::SeqCst) {
            Err(StoreError::Unreachable {
                store: "fault",
                source: "injected".into(),
            })
        } else if self.refusing.load(Ordering::SeqCst) && operation != Operation::Status {
            Err(StoreError::Failed {
                store: "fault",
                source: "permission denied".into(),
            })
        } else {
            inner.await
        };
        until(&self.held_responses, |held| *held != Some(operation)).await;
        result
    }
}

async fn until<T>(gate: &watch::Sender<T>, is_open: impl FnMut(&T) -> bool) {
    let mut gate = gate.subscribe();
    drop(gate.wait_for(is_open).await.expect("the sender is alive"));
}

impl KeyStore for FaultStore {
    fn describe(&self) -> StoreDescription {
        self.inner.describe()
    }

    fn properties(&self) -> KeystoreGuarantees {
        KeystoreGuarantees {
            listing_lag: self.listing_faults.lock().lag,
            ..self.inner.properties()
        }
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        Box::pin(self.run_with_faults(Operation::Status, self.inner.status()))
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        let create =
            |name, value| self.run_with_faults(Operation::Create, self.inner.create(name, value));
        let delete = |name| self.run_with_faults(Operation::Delete, self.inner.delete(name));
        command.create_or_delete(self, create, delete)
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(self.run_with_faults(Operation::Get, async move {
            self.check_read(Some(name))?;
            self.inner.get(name).await
        }))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        let listing = async move {
            self.check_read(None)?;
            let mut page = self.inner.list(prefix, start, limit).await?;
            let listing_faults = self.listing_faults.lock();
            if let Some((name, until)) = &listing_faults.hidden_name
                && Instant::now() < *until
            {
                page.names.retain(|listed| listed != name);
            }
            // Tests list only one page, so the name can simply be appended.
            page.names.extend(listing_faults.phantom_name.clone());
            Ok(page)
        };
        Box::pin(self.run_with_faults(Operation::List, listing))
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        Box::pin(self.run_with_faults(Operation::Close, self.inner.close()))
    }

    fn extension(&self) -> Extension<'_> {
        Extension::None
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        None
    }

    fn circuit(&self) -> Option<CircuitView> {
        None
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        self.get(name)
    }
}
