//! Keeps the rule that a keystore that has had keys, and is empty, is unavailable.
//!
//! A missing volume and a service that has lost its data both look like a new keystore. Clients
//! would create other keys under the same names, and MinIO would store plain text. So the server
//! writes a small file, the [`KeystoreNote`], once it has seen a key. It removes that file when
//! a deletion of its own, or of its cluster, has emptied the keystore.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use keswick_base::limits::KEYS_COMPARED_MAX;
use keswick_base::name::{KeyName, OwnedKeyName};
use keswick_base::os::files;
use keswick_base::tasks::task;
use keswick_keystore::command::{Change, ChangeOutcome, KeyCommand};
use keswick_keystore::{Extension, KeyStore, StoreError};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::handle::{SHORT_NAME, timed_out};
use crate::limits::REMOTE_LISTING_TIMEOUT;

/// Time for which a key that was seen shows that the keystore is not empty. It keeps the checks
/// from slowing down a series of requests.
const SIGHTING_LIFETIME: Duration = Duration::from_secs(1);

/// Timeout of a search for a key, if no request depends on its result.
const OPTIONAL_SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Number of names that a search lists.
const LISTED_NAMES_MAX: usize = 100;

/// The keystore that the text describes has had keys, and has none now.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0} has had keys, and has none now; mount its volume, or restore its data. To serve it \
     without those keys, set `allow_missing_keys: true` in the section `keystore` for one start"
)]
pub struct KeysMissing(pub String);

/// The last key that the server has seen.
#[derive(Clone)]
struct Sighting {
    /// Name of the key, or `None` in a note of release 0.11.0.
    name: Option<OwnedKeyName>,
    /// Count of deletions at that time. A higher count explains an empty keystore.
    deletions: u64,
    /// When the key was seen, or `None` if that was before this configuration was loaded.
    at: Option<Instant>,
}

/// Remembers that a keystore has had keys. The default value remembers nothing, for a keystore that
/// is exempt from the rule.
#[derive(Default)]
pub struct KeystoreNote {
    /// The files that may hold the note. Only the first one is written.
    files: Vec<PathBuf>,
    /// Value of the setting `allow_missing_keys`.
    allows_missing_keys: bool,
    /// `None` if the keystore is not known to have had keys.
    sighting: Mutex<Option<Sighting>>,
    /// Counts the start and the end of each deletion at a server without a cluster.
    own_deletions: AtomicU64,
    /// Whether the last search has found that the keys are missing.
    are_keys_missing: AtomicBool,
    /// Whether the log says already that the keystore denies a search.
    has_reported_denial: AtomicBool,
    /// Lets one request at a time search for a key.
    search_lock: tokio::sync::Mutex<()>,
    /// Keeps an older state from replacing a newer one in the file.
    file_lock: Mutex<()>,
}

impl KeystoreNote {
    /// Reads the note from the first of `files` that has one. Blocks.
    pub fn load(files: Vec<PathBuf>, allows_missing_keys: bool) -> Self {
        let text = files.iter().find_map(|file| std::fs::read(file).ok());
        let text = text.as_deref().map(String::from_utf8_lossy);
        let (deletions, name) = text.as_ref().and_then(|text| text.split_once(' ')).unzip();
        let deletions = deletions.and_then(|count| count.parse().ok());

        let sighting = text.is_some().then(|| Sighting {
            name: name.and_then(KeyName::parse).map(Into::into),
            deletions: deletions.unwrap_or(u64::MAX),
            at: None,
        });
        Self {
            files,
            allows_missing_keys,
            sighting: Mutex::new(sighting),
            own_deletions: AtomicU64::new(deletions.unwrap_or(0)),
            ..Self::default()
        }
    }

    /// Returns whether the keystore has had keys, and must still have some.
    pub fn requires_keys(&self) -> bool {
        !self.allows_missing_keys && self.sighting.lock().is_some()
    }

    /// Checks that `store` has not lost all keys, unless a key was seen a moment ago. Call this
    /// before a key is reported as absent.
    pub(super) async fn check(self: &Arc<Self>, store: &dyn KeyStore) -> Result<(), StoreError> {
        let is_recent = |at: Instant| at.elapsed() < SIGHTING_LIFETIME;
        let is_outdated = |last: &Sighting| !last.at.is_some_and(is_recent);
        let must_search = || self.sighting.lock().as_ref().is_some_and(is_outdated);

        if must_search() && self.applies_to(store) {
            let _lock = self.search_lock.lock().await;
            if must_search() {
                self.inspect(store, &[]).await?;
            }
        }
        Ok(())
    }

    /// Repeats a check that has found the keys missing.
    pub(super) async fn recheck(self: &Arc<Self>, store: &dyn KeyStore) -> Result<(), StoreError> {
        if self.are_keys_missing.load(SeqCst) {
            self.check(store).await?;
        }
        Ok(())
    }

    /// Runs `call`, which reads or creates the key `name`, and notes that key if it exists.
    pub(super) async fn observe<T>(
        self: &Arc<Self>,
        store: &dyn KeyStore,
        name: KeyName<'_>,
        call: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let deletions = self.deletions(store);
        let result = call.await;
        match result {
            Ok(_) | Err(StoreError::Exists) => self.record(store, name.into(), deletions).await,
            Err(StoreError::NotFound) => self.check(store).await?,
            Err(_) => {}
        }
        result
    }

    /// Executes `command`. A keystore that has lost all keys creates and deletes none, but can
    /// restore one.
    pub(crate) async fn change(
        self: &Arc<Self>,
        store: &dyn KeyStore,
        command: &KeyCommand,
    ) -> Result<ChangeOutcome, StoreError> {
        if command.change.creates_key() {
            self.check(store).await?;
            let creation = store.change(command);
            return self.observe(store, command.name(), creation).await;
        }
        if !matches!(command.change, Change::Delete) {
            return store.change(command).await;
        }

        self.check(store).await?;
        self.own_deletions.fetch_add(1, SeqCst);
        let result = store.change(command).await;
        self.own_deletions.fetch_add(1, SeqCst);
        result
    }

    /// Searches for a key if there is no note, or if a deletion may have emptied the keystore.
    /// Returns whether the note still lacks a key.
    pub(super) async fn update(self: &Arc<Self>, store: &dyn KeyStore) -> bool {
        let noted_deletions = || self.sighting.lock().as_ref().map(|last| last.deletions);
        if !self.applies_to(store) || noted_deletions() == Some(self.deletions(store)) {
            return false;
        }

        // Ignore a failure: the next request that needs the result repeats the search.
        let _ = timeout(OPTIONAL_SEARCH_TIMEOUT, self.inspect(store, &[])).await;
        noted_deletions().is_none()
    }

    /// Searches `store` for a key, beginning with `likely_names`, and updates the note. Returns
    /// whether the keystore is known to be empty.
    ///
    /// # Errors
    ///
    /// A transient error if the keystore has had keys, and is not known to have any now.
    pub(crate) async fn inspect(
        self: &Arc<Self>,
        store: &dyn KeyStore,
        likely_names: &[KeyName<'_>],
    ) -> Result<bool, StoreError> {
        let deletions = self.deletions(store);
        let content = self.search(store, likely_names).await;
        let is_empty = matches!(content, Ok(Content::Nothing));

        match content {
            Ok(Content::Key(name)) => self.record(store, name, deletions).await,
            Ok(_) if self.may_forget(store).await? => {
                self.are_keys_missing.store(false, SeqCst);
                if self.sighting.lock().take().is_some() {
                    self.save().await;
                }
            }
            content => self.judge(store, content)?,
        }
        Ok(is_empty)
    }

    /// Like [`Self::inspect`], but leaves the note as it is, for `kes server --check`.
    ///
    /// # Errors
    ///
    /// The error for which a server would wait.
    pub async fn preview(&self, store: &dyn KeyStore) -> Result<bool, StoreError> {
        let content = self.search(store, &[]).await;
        let is_empty = matches!(content, Ok(Content::Nothing));
        self.judge(store, content).map(|()| is_empty)
    }

    /// Fails if `store` must have keys, and its `content` doesn't show any.
    fn judge(
        &self,
        store: &dyn KeyStore,
        content: Result<Content, StoreError>,
    ) -> Result<(), StoreError> {
        let source = match content {
            _ if !self.requires_keys() || !self.applies_to(store) => return Ok(()),
            Ok(Content::Key(_) | Content::DeletedKeys) => return Ok(()),
            Ok(Content::Nothing) => {
                self.are_keys_missing.store(true, SeqCst);
                KeysMissing(store.describe().to_string()).into()
            }
            Err(error) if error.is_access_denied() => {
                if !self.has_reported_denial.swap(true, SeqCst) {
                    tracing::warn!(%error, "failed to check that the keystore still has its keys");
                }
                return Ok(());
            }
            Err(error) if error.is_transient() => return Err(error),
            Err(error) => format!("failed to check that the keystore has keys: {error}").into(),
        };
        Err(StoreError::Unavailable {
            store: SHORT_NAME,
            source,
        })
    }

    /// Returns whether the operator or a deletion explains that `store` has no key.
    async fn may_forget(&self, store: &dyn KeyStore) -> Result<bool, StoreError> {
        let last = self.sighting.lock().clone();
        let Some(last) = last.filter(|_| self.applies_to(store)) else {
            return Ok(false);
        };
        if self.allows_missing_keys || self.deletions(store) > last.deletions {
            return Ok(true);
        }

        // Another node may just have deleted the last key. This call catches up with the leader.
        if let Some(name) = &last.name {
            store.may_have_unseen_deletion(name.borrowed()).await?;
        }
        Ok(self.deletions(store) > last.deletions)
    }

    /// Looks for any key. Tries the noted key and `likely_names` first, because a listing is slow.
    async fn search(
        &self,
        store: &dyn KeyStore,
        likely_names: &[KeyName<'_>],
    ) -> Result<Content, StoreError> {
        let noted = self.sighting.lock().clone().and_then(|last| last.name);
        let likely_names = likely_names.iter().copied().take(KEYS_COMPARED_MAX);
        let names = noted
            .iter()
            .map(OwnedKeyName::borrowed)
            .chain(likely_names)
            .collect::<Vec<_>>();

        let limit = if self.requires_keys() {
            REMOTE_LISTING_TIMEOUT
        } else {
            OPTIONAL_SEARCH_TIMEOUT
        };
        timeout(limit, find_key(store, &names))
            .await
            .unwrap_or_else(|_elapsed| Err(timed_out(limit)))
    }

    /// Notes that the key `name` existed when the count of deletions was `deletions`.
    async fn record(self: &Arc<Self>, store: &dyn KeyStore, name: OwnedKeyName, deletions: u64) {
        if !self.applies_to(store) || deletions != self.deletions(store) {
            return;
        }

        self.are_keys_missing.store(false, SeqCst);
        let former = self.sighting.lock().replace(Sighting {
            name: Some(name),
            deletions,
            at: Some(Instant::now()),
        });

        // Only a cluster's count outlasts a restart, and so must be current in the file.
        let is_node = matches!(store.extension(), Extension::Versioned(_));
        let is_saved =
            |last: Sighting| last.at.is_some() && (!is_node || last.deletions == deletions);
        if !former.is_some_and(is_saved) {
            self.save().await;
        }
    }

    /// Writes or removes the file. A failure never stops the server.
    async fn save(self: &Arc<Self>) {
        let note = Arc::clone(self);
        let save = task::spawn_blocking(move || {
            let _lock = note.file_lock.lock();
            let last = note.sighting.lock().clone();
            match last.and_then(|last| Some((last.deletions, last.name?))) {
                Some((deletions, name)) => {
                    let text = format!("{deletions} {}", name.borrowed());
                    files::write_private(&note.files[0], text.as_bytes(), /* replace */ true)
                }
                None => note.files.iter().try_for_each(|file| files::remove(file)),
            }
        });
        if let Ok(Err(error)) = save.await {
            tracing::warn!("failed to note whether the keystore has keys: {error}");
        }
    }

    /// Returns false for an exempt keystore, and while a cluster that can migrate has its own keys.
    fn applies_to(&self, store: &dyn KeyStore) -> bool {
        !self.files.is_empty() && !store.describe().is_cluster()
    }

    fn deletions(&self, store: &dyn KeyStore) -> u64 {
        match store.extension() {
            Extension::Versioned(cluster) => cluster.deletion_count(),
            _ => self.own_deletions.load(SeqCst),
        }
    }
}

/// What a search has found in a keystore.
enum Content {
    Key(OwnedKeyName),
    /// The listing has only deleted keys, because it lags or the keystore retains them.
    DeletedKeys,
    Nothing,
}

async fn find_key(store: &dyn KeyStore, names: &[KeyName<'_>]) -> Result<Content, StoreError> {
    for name in names {
        match store.get(*name).await {
            Ok(_) => return Ok(Content::Key((*name).into())),
            Err(error) if error.is_transient() => return Err(error),
            Err(_) => {}
        }
    }

    // Prefer the last name, which a script that removes all keys in order reaches last.
    let listed = store.sample(LISTED_NAMES_MAX).await?;
    for name in listed.iter().rev().filter_map(|name| KeyName::parse(name)) {
        let read = store.get(name).await;
        if !matches!(read, Err(StoreError::NotFound | StoreError::Deleted { .. })) {
            return Ok(Content::Key(name.into()));
        }
    }
    Ok(if listed.is_empty() {
        Content::Nothing
    } else {
        Content::DeletedKeys
    })
}
