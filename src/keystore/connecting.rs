//! A keystore that was unavailable when the server started, and that rejects all calls until it has
//! passed the startup checks.
//!
//! This wrapper doesn't connect by itself. The code that creates it repeats the checks, and
//! publishes each result in the shared value `problem`.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_base::tasks::published::Published;
use keswick_http_client::CircuitView;

use crate::command::{Change, ChangeOutcome, KeyCommand};
use crate::fs::AsyncDirectory;
use crate::unavailable::not_connected;
use crate::{
    Extension, KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreError, StoreFuture,
};

/// Wraps a keystore that must not be used yet.
pub struct ConnectingKeyStore {
    store: Arc<dyn KeyStore>,
    /// Error of the last attempt to connect, or `None` once an attempt has succeeded.
    problem: Published<Option<String>>,
    /// Whether the keys that the keystore has may be read in spite of `problem`.
    serves_existing_keys: Published<bool>,
}

impl ConnectingKeyStore {
    /// Wraps `store`. All calls fail for as long as `problem` has a value.
    pub fn new(store: Arc<dyn KeyStore>, problem: Published<Option<String>>) -> Self {
        Self {
            store,
            problem,
            serves_existing_keys: Published::new(false),
        }
    }

    /// Allows reads of existing keys for as long as `is_allowed` is set, even while not connected.
    /// A migration uses this to serve its old keystore while the new one is unavailable. The
    /// keystore still reports no key as absent, and makes no change.
    pub fn serving_existing_keys(self, is_allowed: Published<bool>) -> Self {
        Self {
            serves_existing_keys: is_allowed,
            ..self
        }
    }

    /// Like [`Self::run_if_connected`], but also runs `read` if existing keys may be read. A
    /// missing key is then reported as "not connected".
    fn run_if_readable<'a, T: Send + 'a>(
        &'a self,
        read: impl FnOnce(&'a dyn KeyStore) -> StoreFuture<'a, T>,
    ) -> StoreFuture<'a, T> {
        match (**self.problem.load()).clone() {
            Some(problem) if **self.serves_existing_keys.load() => {
                let pending_read = read(&*self.store);
                Box::pin(async move {
                    pending_read.await.map_err(|error| match error {
                        StoreError::NotFound | StoreError::Deleted { .. } => {
                            not_connected(&problem)
                        }
                        error => error,
                    })
                })
            }
            _ => self.run_if_connected(read),
        }
    }

    /// Runs `call` if the keystore is connected, and fails otherwise.
    fn run_if_connected<'a, T: Send + 'a>(
        &'a self,
        call: impl FnOnce(&'a dyn KeyStore) -> StoreFuture<'a, T>,
    ) -> StoreFuture<'a, T> {
        match &**self.problem.load() {
            Some(problem) => Box::pin(std::future::ready(Err(not_connected(problem)))),
            None => call(&*self.store),
        }
    }
}

impl KeyStore for ConnectingKeyStore {
    fn describe(&self) -> StoreDescription {
        self.store.describe()
    }

    fn properties(&self) -> KeystoreGuarantees {
        self.store.properties()
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        self.store.files()
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        self.run_if_readable(KeyStore::status)
    }

    fn circuit(&self) -> Option<CircuitView> {
        self.store.circuit()
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        Box::pin(async move {
            // A starting server creates the keys that its configuration lists, and can't finish its
            // start until each create succeeds or reports an existing key. So report an existing
            // key even while not connected. The read can only succeed if `serves_existing_keys` is
            // set.
            let is_create = matches!(command.change, Change::Create(..));
            let is_connected = self.problem.load().is_none();
            if is_create && !is_connected && self.get(command.name()).await.is_ok() {
                return Err(StoreError::Exists);
            }

            self.run_if_connected(|store| store.change(command)).await
        })
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        self.run_if_readable(|store| store.get(name))
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        self.run_if_readable(|store| store.get_newest(name))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        self.run_if_connected(|store| store.list(prefix, start, limit))
    }

    fn check_listing_is_whole(&self) -> StoreFuture<'_, ()> {
        self.run_if_connected(KeyStore::check_listing_is_whole)
    }

    fn sample(&self, limit: usize) -> StoreFuture<'_, Vec<String>> {
        self.run_if_readable(|store| store.sample(limit))
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        self.store.close()
    }

    fn extension(&self) -> Extension<'_> {
        // The extension of the wrapped keystore would let callers bypass the connection check.
        Extension::None
    }
}
