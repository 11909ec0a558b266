//! A keystore that was unavailable when the server started, and that rejects all calls until it has passed the startup checks.

use std::sync::Arc;
use std::time::Duration;

use super::command::{ChangeOutcome, KeyCommand};
use super::fs::AsyncDirectory;
use super::remote::CircuitView;
use super::unavailable::not_connected;
use super::{KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreFuture};
use crate::base::name::KeyName;
use crate::base::published::Published;
use crate::base::secret::SecretBytes;

/// Wraps a keystore that must not be used yet.
pub struct ConnectingKeyStore {
    store: Arc<dyn KeyStore>,
    /// Error of the last attempt to connect, or `None` once an attempt has succeeded.
    problem: Published<Option<String>>,
}

impl ConnectingKeyStore {
    /// Wraps `store`. All calls fail for as long as `problem` has a value.
    pub fn new(store: Arc<dyn KeyStore>, problem: Published<Option<String>>) -> Self {
        Self { store, problem }
    }

    fn if_connected<'a, T: Send + 'a>(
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
        self.if_connected(KeyStore::status)
    }

    fn circuit(&self) -> Option<CircuitView> {
        self.store.circuit()
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        self.if_connected(|store| store.change(command))
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        self.if_connected(|store| store.get(name))
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        self.if_connected(|store| store.get_newest(name))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        self.if_connected(|store| store.list(prefix, start, limit))
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        self.store.close()
    }
}
