//! Trait for keystores on a remote service that stores one value per name.
//!
//! The service stores a key under its *entry name*, in which the dots are encoded. The
//! implementation of `KeyStore` in this file converts between key names and entry names.

use std::future::ready;
use std::time::Duration;

use keswick_base::name::{KeyName, dotted_name_of_entry};
use keswick_base::secret::SecretBytes;
use keswick_http_client::{CircuitView, HttpClient};

use crate::command::{ChangeOutcome, KeyCommand};
use crate::fs::AsyncDirectory;
use crate::remote::pages::process_names;
use crate::{
    Extension, KeyStore, KeystoreGuarantees, Page, PermissionCheck, StoreDescription, StoreError,
    StoreFuture, listing, rest,
};

/// A remote service that stores one value per name. Every implementation is also a [`KeyStore`] and
/// must satisfy that trait's contract. All names in this trait are
/// [entry names](keswick_base::name::entry_name), which have no dots.
pub trait RemoteStore: Send + Sync + 'static {
    /// Short name of the service, in errors and logs.
    const NAME: &'static str;

    /// Returns the kind and the location of the service.
    fn description(&self) -> StoreDescription;

    /// Returns what the service guarantees.
    fn guarantees(&self) -> KeystoreGuarantees;

    /// Returns the client that sends the requests.
    fn client(&self) -> &HttpClient;

    /// Stores `value` under `name` unless that name is taken.
    fn store(
        &self,
        name: KeyName<'_>,
        value: SecretBytes,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Reads the value of `name`. See [`KeyStore::get`].
    fn value(
        &self,
        name: KeyName<'_>,
    ) -> impl Future<Output = Result<SecretBytes, StoreError>> + Send;

    /// Reads the value from the primary server, never from a replica. See [`KeyStore::get_newest`].
    fn newest_value(
        &self,
        name: KeyName<'_>,
    ) -> impl Future<Output = Result<SecretBytes, StoreError>> + Send {
        self.value(name)
    }

    /// Deletes the value under `name`.
    fn remove(&self, name: KeyName<'_>) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Deletes like [`Self::remove`]. A service that may keep the deleted value overrides this
    /// method to add a warning.
    fn remove_with_outcome(
        &self,
        name: KeyName<'_>,
    ) -> impl Future<Output = Result<ChangeOutcome, StoreError>> + Send {
        async move { self.remove(name).await.map(Into::into) }
    }

    /// Lists all names, in any order. May stop early once it [has
    /// `enough`](super::has_enough_names) names of keys.
    fn names(&self, enough: usize) -> impl Future<Output = Result<Vec<String>, StoreError>> + Send;

    /// Lists all names, and separately those of expired entries. Only a service whose
    /// [`Self::names`] omits such entries overrides this method.
    fn names_and_expired(
        &self,
    ) -> impl Future<Output = Result<(Vec<String>, Vec<String>), StoreError>> + Send {
        async { Ok((self.names(usize::MAX).await?, Vec::new())) }
    }

    /// Implements [`KeyStore::check_listing_is_whole`]. Only a service whose policies can cut a
    /// listing short overrides this method.
    fn check_listing_limit(&self) -> impl Future<Output = Result<(), StoreError>> + Send {
        ready(Ok(()))
    }

    /// Checks that the service responds, and returns how long that took.
    fn health(&self) -> impl Future<Output = Result<Duration, StoreError>> + Send {
        rest::check_reachable(Self::NAME, self.client())
    }

    /// Returns the check of this server's permissions, or `None` if the service doesn't report
    /// them.
    fn permission_check(&self) -> Option<&dyn PermissionCheck> {
        None
    }

    /// Ends the session and background tasks.
    fn log_out(&self) -> impl Future<Output = ()> + Send {
        ready(())
    }
}

/// Converts the names of entries to key names. A key name without dots is its own entry name, and
/// passes through unchanged.
fn key_names(entries: Vec<String>) -> impl Iterator<Item = String> {
    entries
        .into_iter()
        .map(|entry| dotted_name_of_entry(&entry).unwrap_or(entry))
}

impl<S: RemoteStore> KeyStore for S {
    fn describe(&self) -> StoreDescription {
        self.description()
    }

    fn properties(&self) -> KeystoreGuarantees {
        self.guarantees()
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        Box::pin(self.health())
    }

    fn circuit(&self) -> Option<CircuitView> {
        Some(self.client().circuit())
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        let create = move |name: KeyName<'a>, value| async move {
            self.store(name.to_entry_name().borrowed(), value).await
        };
        let delete = move |name: KeyName<'a>| async move {
            self.remove_with_outcome(name.to_entry_name().borrowed())
                .await
        };

        command.create_or_delete(self, create, delete)
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(async move { self.value(name.to_entry_name().borrowed()).await })
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(async move { self.newest_value(name.to_entry_name().borrowed()).await })
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        Box::pin(async move {
            let (names, expired) = self.names_and_expired().await?;
            let prefix = prefix.to_owned();
            let start = start.map(str::to_owned);
            let count = names.len() + expired.len();
            // Only the usable names are split into pages. Every page reports all expired names that
            // have the prefix.
            let select = move || Page {
                expired: listing::page(key_names(expired), &prefix, None, usize::MAX).names,
                ..listing::page(key_names(names), &prefix, start.as_deref(), limit)
            };
            Ok(process_names(count, select).await)
        })
    }

    fn check_listing_is_whole(&self) -> StoreFuture<'_, ()> {
        Box::pin(self.check_listing_limit())
    }

    fn sample(&self, limit: usize) -> StoreFuture<'_, Vec<String>> {
        Box::pin(async move {
            let names = key_names(self.names(limit).await?);
            Ok(listing::page(names, "", None, limit).names)
        })
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        Box::pin(async {
            self.log_out().await;
            Ok(())
        })
    }

    fn extension(&self) -> Extension<'_> {
        self.permission_check()
            .map_or(Extension::None, Extension::PermissionCheck)
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        None
    }
}
