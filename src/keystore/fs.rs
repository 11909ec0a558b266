//! Keystore that stores each key in an unencrypted file. Compatible with the `fs` keystore of MinIO
//! KES.
//!
//! A file contains the encoded key, without a trailing newline.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::effects::{self, Write};
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_base::tasks::task;
use keswick_crypto::key_version::KeyVersion;
use keswick_http_client::CircuitView;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::command::{ChangeOutcome, KeyCommand};
use crate::directory::Directory;
pub use crate::directory::OpenError;
use crate::{
    Extension, KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreError, StoreFuture,
};

/// Maximum number of queued operations of each kind in a file keystore. It equals `KEY_LOADS_MAX`,
/// the limit of the key cache for concurrent loads, so that a burst of cache misses after startup
/// hits the cache's limit first.
const FILE_OPERATIONS_WAITING_MAX: usize = 4096;

/// Maximum number of concurrent file operations of each kind: reads, changes, listings and probes.
/// The total stays well below the 512 threads of the blocking pool.
const FILE_OPERATIONS_MAX: usize = 64;

/// Keystore that stores keys in unencrypted files.
pub struct FsStore {
    files: AsyncDirectory,
}

impl FsStore {
    /// Opens the keystore in the directory `path`, creating it and its parents if necessary. This
    /// function blocks.
    ///
    /// # Errors
    ///
    /// [`OpenError`] if the directory can't be opened or created, or if it contains only encrypted
    /// keys.
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        let directory = Directory::open(path, "fs")?;
        // Reject a directory that `encryptedfs` has written. A damaged key that is still ASCII
        // doesn't count as encrypted.
        let is_unencrypted =
            |_: &str, value: &[u8]| KeyVersion::decode(value).is_ok() || !is_sealed(value);
        if directory.has_only_unrecognized_keys(is_unencrypted) {
            let path = directory.path().to_owned();
            return Err(OpenError::Encrypted { path });
        }

        let files = AsyncDirectory::new(directory);
        Ok(Self { files })
    }
}

impl KeyStore for FsStore {
    fn describe(&self) -> StoreDescription {
        StoreDescription::new(StoreDescription::FILES, self.files.location())
    }

    fn properties(&self) -> KeystoreGuarantees {
        KeystoreGuarantees {
            ignores_case: self.files.ignores_case(),
            ..KeystoreGuarantees::STRICT
        }
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        Some(&self.files)
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        Box::pin(self.files.status())
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        let create = |name, value| self.files.create(name, value);
        command.create_or_delete(self, create, |name| self.files.delete(name))
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(self.files.get(name))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        Box::pin(self.files.list(prefix, start, limit))
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn extension(&self) -> Extension<'_> {
        Extension::None
    }

    fn circuit(&self) -> Option<CircuitView> {
        None
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        self.get(name)
    }
}

/// Returns whether `value` may have been written by `encryptedfs`. The `fs` keystore writes only
/// ASCII.
fn is_sealed(value: &[u8]) -> bool {
    !value.is_ascii()
}

/// Async wrapper of `Directory`. Runs a bounded number of operations at a time on the blocking
/// pool.
///
/// Each kind of operation has its own limit and queue, so that slow or frequent operations of one
/// kind, such as listings of a large directory, don't starve the other kinds.
///
/// An operation that has started runs to completion, even if its caller is cancelled.
pub struct AsyncDirectory {
    directory: Arc<Directory>,
    reads: OperationLimiter,
    changes: OperationLimiter,
    listings: OperationLimiter,
    /// Limits the operations that check the directory: status checks, probe files, and the search
    /// for removed files.
    probes: OperationLimiter,
}

/// Concurrency limits for one kind of operation.
struct OperationLimiter {
    /// Limits the total number of running and queued operations.
    places: Arc<Semaphore>,
    /// Limits the number of running operations.
    permits: Arc<Semaphore>,
}

/// Permit to run one operation.
struct OperationPermit {
    _place: OwnedSemaphorePermit,
    _permit: OwnedSemaphorePermit,
}

impl OperationLimiter {
    fn new() -> Self {
        let places = FILE_OPERATIONS_MAX + FILE_OPERATIONS_WAITING_MAX;
        Self {
            places: Arc::new(Semaphore::new(places)),
            permits: Arc::new(Semaphore::new(FILE_OPERATIONS_MAX)),
        }
    }

    /// Waits for a permit. Fails immediately if too many operations are already waiting. Cancelling
    /// the wait frees its place in the queue.
    async fn acquire_permit(&self, store: &'static str) -> Result<OperationPermit, StoreError> {
        let place = Arc::clone(&self.places)
            .try_acquire_owned()
            .map_err(|_full| StoreError::Overloaded { store })?;

        let permit = Arc::clone(&self.permits)
            .acquire_owned()
            .await
            .map_err(|closed| StoreError::Failed {
                store,
                source: closed.into(),
            })?;

        Ok(OperationPermit {
            _place: place,
            _permit: permit,
        })
    }
}

impl AsyncDirectory {
    pub(crate) fn new(directory: Directory) -> Self {
        Self {
            directory: Arc::new(directory),
            reads: OperationLimiter::new(),
            changes: OperationLimiter::new(),
            listings: OperationLimiter::new(),
            probes: OperationLimiter::new(),
        }
    }

    pub(crate) fn location(&self) -> String {
        self.path().display().to_string()
    }

    /// Returns the underlying directory, whose methods block.
    pub(crate) fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    pub(crate) fn store(&self) -> &'static str {
        self.directory.store()
    }

    pub(crate) fn ignores_case(&self) -> bool {
        self.directory.ignores_case()
    }

    pub(crate) async fn status(&self) -> Result<Duration, StoreError> {
        self.run(&self.probes, |directory| directory.status()).await
    }

    pub(crate) async fn create(
        &self,
        name: KeyName<'_>,
        content: SecretBytes,
    ) -> Result<(), StoreError> {
        let name = name.as_str().to_owned();
        self.change(move |directory| directory.create(&name, content.expose()))
            .await
    }

    pub(crate) async fn get(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        let name = name.as_str().to_owned();
        self.run(&self.reads, move |directory| directory.get(&name))
            .await
    }

    pub(crate) async fn delete(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        let name = name.as_str().to_owned();
        self.change(move |directory| directory.delete(&name)).await
    }

    async fn change(
        &self,
        operation: impl FnOnce(&Directory) -> Result<(), StoreError> + Send + 'static,
    ) -> Result<(), StoreError> {
        // A failed request reports whether its change may have been made. If the caller is
        // cancelled, the operation continues, so dropping this guard records "possibly made".
        let cancellation_guard = Write::begin();
        let result = self.run(&self.changes, operation).await;

        // The operation has finished and recorded its own writes, so the guard adds none.
        cancellation_guard.settle(/* has_effect */ false);
        result
    }

    pub(crate) async fn list(
        &self,
        prefix: &str,
        start: Option<&str>,
        limit: usize,
    ) -> Result<Page, StoreError> {
        let prefix = prefix.to_owned();
        let start = start.map(str::to_owned);
        self.run(&self.listings, move |directory| {
            directory.list(&prefix, start.as_deref(), limit)
        })
        .await
    }

    /// Creates a probe file, which other nodes look for to check that they see the same directory.
    /// Returns its name, or `None` if the file can't be written.
    pub async fn create_probe_file(&self) -> Option<String> {
        self.run(&self.probes, |directory| Ok(directory.create_probe_file()))
            .await
            .ok()
            .flatten()
    }

    /// Returns whether the probe file `marker` exists in this directory.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the directory can't be accessed.
    pub async fn has_probe_file(&self, marker: &str) -> Result<bool, StoreError> {
        let marker = marker.to_owned();
        self.run(&self.probes, move |directory| {
            directory.has_probe_file(&marker)
        })
        .await
    }

    /// Removes a probe file. Ignores errors, because a leftover probe file is harmless.
    pub async fn remove_probe_file(&self, marker: String) {
        let removal = self.run(&self.probes, move |directory| {
            directory.remove_probe_file(&marker);
            Ok(())
        });
        let _ = removal.await;
    }

    /// Returns whether another process has removed or replaced a key file since the last call. Only
    /// covers files that this server has read. Returns false if the check can't run.
    pub async fn has_external_removals(&self) -> bool {
        let check = self.run(&self.probes, |directory| {
            Ok(directory.has_external_removals())
        });
        check.await.unwrap_or(false)
    }

    /// Runs `operation` on the blocking pool, once `limiter` allows it. The writes that it records
    /// count for the caller's request.
    async fn run<T: Send + 'static>(
        &self,
        limiter: &OperationLimiter,
        operation: impl FnOnce(&Directory) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let store = self.store();
        let permit = limiter.acquire_permit(store).await?;

        let directory = Arc::clone(&self.directory);
        let task = task::spawn_blocking(effects::inherited_blocking(move || {
            // Hold the permit in the blocking task, which keeps running if the caller is cancelled.
            let _permit = permit;
            operation(&directory)
        }));

        match task.await {
            Ok(result) => result,
            Err(error) => {
                let source = error.into();
                Err(StoreError::Failed { store, source })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::contract;

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn keeps_the_contract() {
        let root = tempfile::tempdir().expect("a directory");
        let count = std::sync::atomic::AtomicUsize::new(0);
        contract::check(contract::LARGE, || {
            let number = count.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            let path = root.path().join(format!("a/b-{number}"));
            Arc::new(FsStore::open(&path).expect("a store"))
        })
        .await;
        let path = root.path().join("durable");
        contract::check_durable(|| Arc::new(FsStore::open(&path).expect("a store"))).await;
    }

    #[test]
    fn the_description_shows_the_absolute_path() {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().join("./x/../keys");
        std::fs::create_dir(root.path().join("x")).expect("a directory");
        let store = FsStore::open(&path).expect("a store");
        let description = store.describe().to_string();
        let path = std::path::absolute(&path).expect("a path");
        assert_eq!(description, format!("Filesystem: {}", path.display()));
        assert!(
            path.is_absolute() && !description.contains("/./"),
            "{description}"
        );
    }

    #[tokio::test]
    async fn a_dropped_create_leaves_a_whole_key_behind() {
        let root = tempfile::tempdir().expect("a directory");
        let store = FsStore::open(root.path()).expect("a store");
        let name = KeyName::parse("key").expect("a name");
        let mut create = store.create(name, SecretBytes::new(vec![7; 4096]));
        // One poll starts the work on the blocking pool.
        assert!(!contract::is_ready(&mut create).await);
        drop(create);
        // Acquiring all permits waits until the create has finished.
        drop(take_all_permits(&store.files.changes).await);
        let value = store.get(name).await.expect("a key");
        assert_eq!(value.expose(), [7; 4096]);
    }

    /// Takes all permits from the queue, as if the maximum number of operations were running.
    async fn take_all_permits(limiter: &OperationLimiter) -> OwnedSemaphorePermit {
        let all = u32::try_from(FILE_OPERATIONS_MAX).expect("a small number");
        Arc::clone(&limiter.permits)
            .acquire_many_owned(all)
            .await
            .expect("the semaphore is open")
    }

    #[tokio::test]
    async fn operations_beyond_the_queue_limit_are_rejected_immediately() {
        let root = tempfile::tempdir().expect("a directory");
        let store = FsStore::open(root.path()).expect("a store");
        let name = KeyName::parse("key").expect("a name");

        let busy = take_all_permits(&store.files.reads).await;
        // Running operations also count toward the queue limit.
        let in_progress = u32::try_from(FILE_OPERATIONS_MAX).expect("a small number");
        let places = store
            .files
            .reads
            .places
            .try_acquire_many(in_progress)
            .expect("nobody waits");

        let mut waiting = Vec::new();
        for _ in 0..FILE_OPERATIONS_WAITING_MAX {
            let mut get = store.get(name);
            assert!(!contract::is_ready(&mut get).await);
            waiting.push(get);
        }

        let refused = store.get(name).await.err().expect("refused");
        assert!(matches!(refused, StoreError::Overloaded { .. }));
        assert_eq!(refused.to_string(), "fs: too many concurrent operations");

        // A cancelled operation frees its place in the queue, and the remaining operations
        // complete.
        drop(waiting.pop());
        let mut last = store.get(name);
        assert!(!contract::is_ready(&mut last).await);
        drop((busy, places));
        for get in waiting.into_iter().chain([last]) {
            assert!(matches!(get.await, Err(StoreError::NotFound)));
        }
    }

    #[tokio::test]
    async fn one_kind_of_operation_does_not_wait_for_another() {
        let root = tempfile::tempdir().expect("a directory");
        let store = FsStore::open(root.path()).expect("a store");
        let name = KeyName::parse("key").expect("a name");
        let value = || SecretBytes::new(b"value".to_vec());

        // While listings are blocked, the other operations work.
        let listings = take_all_permits(&store.files.listings).await;
        let mut list = store.list("", None, 1);
        assert!(!contract::is_ready(&mut list).await);
        store.create(name, value()).await.expect("created");
        store.get(name).await.expect("a key");
        store.status().await.expect("up");

        // While changes are blocked, reads work, and the waiting listing can finish.
        let changes = take_all_permits(&store.files.changes).await;
        store.get(name).await.expect("a key");
        drop(listings);
        list.await.expect("a page");

        // While only reads are blocked, the other operations work.
        let reads = take_all_permits(&store.files.reads).await;
        drop(changes);
        store.delete(name).await.expect("deleted");
        store.list("", None, 1).await.expect("a page");
        store.status().await.expect("up");
        drop(reads);
    }
}
