//! The `KeyStore` trait, its contract and its implementations.
//!
//! A keystore maps names to opaque values. The values are encoded by
//! [`keswick_crypto::key_version`] and are the same text in every keystore, so keystores are
//! interchangeable with each other and with those of MinIO KES.
//!
//! Start with [`KeyStore`] and [`command::KeyCommand`]. This crate implements two kinds of
//! keystore: directories of key files ([`fs`]), and [central servers](crate::kes::KesStore)
//! ([`kes`]). [`migration`] moves keys between two keystores. The crate `keswick_providers`
//! implements the keystores of external services on top of [`remote`].

pub mod attempts;
pub mod bucket;
pub mod command;
pub mod comparison;
pub mod connecting;
#[cfg_attr(windows, path = "directory/windows.rs")]
mod directory;
pub mod encrypted_fs;
mod extension;
pub mod fs;
pub mod kes;
mod limits;
pub mod listing;
pub mod migration;
pub mod proof_entry;
pub mod quota;
pub mod recent_uses;
pub mod remote;
pub mod replacement;
pub mod rest;
pub mod signing;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
pub mod unavailable;
pub mod versions;
pub mod wrapping;

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_base::text::redaction::redact_urls;
use keswick_wire::error::DENIALS;

use self::command::{Change, ChangeOutcome, KeyCommand, KeyOrigin};
pub use self::extension::{Extension, PermissionCheck, VersionedStore};
use keswick_http_client::{CircuitView, RemoteError};

/// Future of a keystore operation. Boxing is acceptable because keystores are not on the hot path.
pub type StoreFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, StoreError>> + Send + 'a>>;

/// Error from a keystore operation.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// An entry with this name already exists.
    #[error("key already exists")]
    Exists,
    /// The keystore confirmed that no entry with this name exists.
    #[error("key does not exist")]
    NotFound,
    /// The entry is soft-deleted. The key can't be read or recreated until the entry is recovered
    /// with the keystore's own tools, or purged. Code that copies keys may skip it.
    #[error("{store}: {source}")]
    Deleted {
        /// Short name of the keystore.
        store: &'static str,
        /// Explains how to recover the entry and how to free its name.
        source: Box<dyn std::error::Error + Send + Sync>,
        /// Whether the keystore eventually purges the entry by itself, which frees the name.
        frees_itself: bool,
    },
    /// This keystore doesn't allow the name, although other keystores may.
    #[error("{store}: key name contains invalid character")]
    InvalidName {
        /// Short name of the keystore.
        store: &'static str,
    },
    /// The entry can't be decrypted: it was tampered with or encrypted with a different master key.
    /// The cause is always the keystore or its configuration, never the request.
    #[error("{store}: {source}")]
    NotAuthentic {
        /// Short name of the keystore.
        store: &'static str,
        /// Describes which entry failed to decrypt, and with which key.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The keystore is unreachable.
    #[error("{store}: keystore unreachable: {source}")]
    Unreachable {
        /// Short name of the keystore.
        store: &'static str,
        /// The underlying error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// Too many operations are in progress. The operation was not started, and the caller may
    /// retry.
    #[error("{store}: too many concurrent operations")]
    Overloaded {
        /// Short name of the keystore.
        store: &'static str,
    },
    /// The keystore is out of disk space. The change was not made. Reads still work.
    #[error("{store}: out of disk space, writes rejected: {source}")]
    Full {
        /// Short name of the keystore.
        store: &'static str,
        /// Describes which disk is full.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The keystore is temporarily unavailable. It is unknown whether the entry exists.
    #[error("{store}: {source}")]
    Unavailable {
        /// Short name of the keystore.
        store: &'static str,
        /// The underlying error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The current state of the key doesn't allow the operation. The message is sent to the client.
    #[error("{0}")]
    Refused(String),
    /// The keystore has its maximum number of keys. The message is sent to the client.
    #[error("{0}")]
    LimitReached(String),
    /// The [central server](crate::kes::KesStore) rejected the client's input. Its response is
    /// forwarded to the client.
    #[error("rejected by the central server: {message}")]
    RejectedByCentral {
        /// HTTP status of the central server's response.
        status: u16,
        /// Error message in the central server's response.
        message: String,
    },
    /// The keystore doesn't support the operation. The message is sent to the client.
    #[error("{store}: {source}")]
    Unsupported {
        /// Short name of the keystore.
        store: &'static str,
        /// Explains what to do instead.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The keystore returned an error or an unexpected response.
    #[error("{store}: {source}")]
    Failed {
        /// Short name of the keystore.
        store: &'static str,
        /// The underlying error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

/// Cause of a [`StoreError::Failed`] for an entry that KES did not write. Holds the message.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ForeignEntry(pub String);

impl StoreError {
    /// Returns whether the entry belongs to another program.
    pub fn is_foreign_entry(&self) -> bool {
        matches!(self, Self::Failed { source, .. } if source.is::<ForeignEntry>())
    }

    /// Returns whether the keystore, or the keystore of the central server, doesn't support the
    /// operation.
    pub fn is_unsupported(&self) -> bool {
        matches!(
            self,
            Self::Unsupported { .. } | Self::RejectedByCentral { status: 501, .. }
        )
    }

    /// Returns whether a service has denied access. Most services use status 403 for that, and AWS
    /// uses 400.
    pub fn is_access_denied(&self) -> bool {
        let Self::Failed { source, .. } = self else {
            return self.is_denial_of_client();
        };
        matches!(
            source.downcast_ref(),
            Some(RemoteError::Refused {
                status: 400 | 401 | 403,
                ..
            })
        )
    }

    /// Returns whether the central cluster has denied a request of a sidecar. A sidecar forwards
    /// the requests of one client with that client's identity, so the denial concerns the client.
    pub fn is_denial_of_client(&self) -> bool {
        matches!(self, Self::RejectedByCentral { message, .. } if DENIALS.contains(&&**message))
    }

    /// Returns whether the error may end without a change to the configuration. That excludes wrong
    /// TLS settings, although [`Self::is_transient`] counts their errors as transient.
    pub fn may_end_by_itself(&self) -> bool {
        let cause = std::error::Error::source(self).and_then(|source| source.downcast_ref());
        self.is_transient() && !cause.is_some_and(RemoteError::is_tls_mismatch)
    }

    /// Returns whether the error is transient, so that a retry may succeed.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Unreachable { .. }
                | Self::Unavailable { .. }
                | Self::Overloaded { .. }
                | Self::Full { .. }
        )
    }
}

/// One page of a listing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Page {
    /// Names in bytewise order, without duplicates.
    pub names: Vec<String>,
    /// First name of the next page, or `None` if this is the last page.
    pub next: Option<String>,
    /// Names with the prefix that the listing omits because their entries have expired.
    pub expired: Vec<String>,
}

/// How recent the result of a lookup must be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Freshness {
    /// The state of this node is enough, as for a cached key.
    Local,
    /// The result must include every change that was acknowledged before the lookup.
    Confirmed,
}

/// Kind and location of a keystore, for the startup banner and messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoreDescription {
    /// Display name of the keystore type, such as `Filesystem` or `In Memory`.
    pub kind: &'static str,
    /// Path or endpoint; empty if there is none.
    pub location: String,
    /// Place of the keys at the endpoint, such as Vault's engine and prefix; empty if there is
    /// none. Only the messages of migrations show it.
    pub folder: String,
}

impl StoreDescription {
    /// The kind of a cluster that stores its keys itself.
    pub const CLUSTER: &'static str = "Cluster";
    /// The kind of a directory of key files.
    pub const FILES: &'static str = "Filesystem";
    /// The kind of a directory of encrypted key files.
    pub const ENCRYPTED_FILES: &'static str = "Encrypted Filesystem";
    /// The kind of a development server's keystore.
    pub const MEMORY: &'static str = "In Memory";
    /// The kind of a central server, to which an edge server forwards its requests.
    pub const CENTRAL: &'static str = "KES";

    /// The kinds whose keys a server reads without calling another service.
    pub const LOCAL: [&'static str; 4] = [
        Self::CLUSTER,
        Self::FILES,
        Self::ENCRYPTED_FILES,
        Self::MEMORY,
    ];

    /// Describes a keystore without a folder.
    pub fn new(kind: &'static str, location: String) -> Self {
        Self {
            kind,
            location,
            folder: String::new(),
        }
    }

    /// Returns whether the keys are in the cluster itself.
    pub fn is_cluster(&self) -> bool {
        self.kind == Self::CLUSTER
    }
}

/// Leaves out the passwords in URLs.
impl fmt::Display for StoreDescription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.location.as_str() {
            "" => f.write_str(self.kind),
            location => write!(f, "{}: {}", self.kind, redact_urls(location)),
        }
    }
}

/// Guarantees that differ between keystores.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeystoreGuarantees {
    /// Whether creation is atomic: if several processes create the same key concurrently, exactly
    /// one succeeds.
    pub has_atomic_create: bool,
    /// Whether key names are case-insensitive. If so, the `deny` rules of policies and the check
    /// for reserved names must ignore case too, so a wrapper must report true if any keystore
    /// behind it does. The value never changes while the keystore is open.
    pub ignores_case: bool,
    /// Maximum delay before listings reflect a created or deleted key. Reads by name don't have
    /// this delay.
    pub listing_lag: Duration,
    /// Whether the service may block all requests for a while after one has exceeded its quota.
    pub may_block_after_quota: bool,
}

impl KeystoreGuarantees {
    /// Properties of a keystore with atomic creation, case-sensitive names and no listing lag.
    pub const STRICT: Self = Self {
        has_atomic_create: true,
        ignores_case: false,
        listing_lag: Duration::ZERO,
        may_block_after_quota: false,
    };
}

/// Common interface of all keystores. The suite in `testing/contract.rs` tests its contract.
/// Keystores on a remote service implement [`remote::RemoteStore`] instead.
///
/// Every operation is cancel-safe: after a dropped `create`, the entry exists either completely or
/// not at all.
///
/// Only [`Self::create`], [`Self::delete`], [`Self::has_secrets`], [`Self::sample`] and
/// [`Self::check_listing_is_whole`] have a default, so the compiler shows what else a wrapper has
/// to forward.
pub trait KeyStore: Send + Sync + 'static {
    /// Returns what this keystore offers in addition to this trait.
    fn extension(&self) -> Extension<'_>;

    /// Returns the kind and location of the keystore.
    fn describe(&self) -> StoreDescription;

    /// Returns what the keystore guarantees.
    fn properties(&self) -> KeystoreGuarantees;

    /// Returns whether the keystore holds secrets of the key-value (KV) API in addition to keys.
    /// [`Self::list`] doesn't show them.
    fn has_secrets(&self) -> bool {
        false
    }

    /// Returns the key directory, or `None` if the keystore is not file-based.
    fn files(&self) -> Option<&fs::AsyncDirectory>;

    /// Checks that the keystore responds, and returns its latency.
    ///
    /// # Errors
    ///
    /// [`StoreError::Unreachable`] if the keystore doesn't respond.
    fn status(&self) -> StoreFuture<'_, Duration>;

    /// Returns the state of the keystore's circuit breaker, or `None` if it has none.
    fn circuit(&self) -> Option<CircuitView>;

    /// Executes `command`. On success the change is durable.
    ///
    /// # Errors
    ///
    /// [`StoreError::NotFound`] if the key doesn't exist and the keystore can tell;
    /// [`StoreError::Exists`] if a new or restored key would replace another;
    /// [`StoreError::Refused`] if the state of the key doesn't allow the change;
    /// [`StoreError::Unsupported`] if the keystore can't make such a change.
    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome>;

    /// Stores exactly `value` as the new key `name`. Shorthand for [`Self::change`]; don't override
    /// it.
    fn create<'a>(&'a self, name: KeyName<'a>, value: SecretBytes) -> StoreFuture<'a, ()> {
        let command = KeyCommand::new(name, Change::Create(value, KeyOrigin::Copied));
        Box::pin(async move { self.change(&command).await.map(drop) })
    }

    /// Deletes the key `name`. Shorthand for [`Self::change`]; don't override it.
    fn delete<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, ()> {
        let command = KeyCommand::new(name, Change::Delete);
        Box::pin(async move { self.change(&command).await.map(drop) })
    }

    /// Reads the value of `name`, exactly as it was stored.
    ///
    /// # Errors
    ///
    /// [`StoreError::NotFound`] only if the key certainly doesn't exist. [`StoreError::Deleted`] if
    /// the key was deleted but the keystore retains it.
    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes>;

    /// Reads the value of `name` from the primary server. In contrast, [`Self::get`] may read from
    /// a replica that still has a recently deleted key.
    ///
    /// # Errors
    ///
    /// [`StoreError::Unavailable`] if only replicas respond, and any error of [`Self::get`].
    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes>;

    /// Lists at most `limit` names that start with `prefix` and are not less than `start`. A caller
    /// that follows [`Page::next`] to the end sees every name that existed during the whole
    /// listing.
    ///
    /// Most keystores fetch all their names for each call, so use [`comparison::list_all`] to get
    /// all names, and [`Self::sample`] to get any few.
    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page>;

    /// Checks that no policy of the keystore can cut [`Self::list`] short without notice. A move of
    /// keys needs that of its source. A wrapper of an external keystore must forward the call.
    ///
    /// # Errors
    ///
    /// [`StoreError::Refused`] if there is such a policy, and any error of [`Self::list`].
    fn check_listing_is_whole(&self) -> StoreFuture<'_, ()> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Lists any `limit` names, or all names if there are fewer. A name that is missing from the
    /// result may exist.
    ///
    /// A remote keystore overrides this method, and stops fetching names once it has enough. A
    /// wrapper must forward the call, because the default would fetch all names.
    fn sample(&self, limit: usize) -> StoreFuture<'_, Vec<String>> {
        Box::pin(async move { Ok(self.list("", None, limit).await?.names) })
    }

    /// Stops background tasks and closes connections. Later calls may fail.
    fn close(&self) -> StoreFuture<'_, ()>;
}
