//! Features that only some keystores have.

use keswick_base::name::KeyName;
use keswick_state_machine::AliasTarget;

use crate::kes::KesStore;
use crate::migration::LiveMigration;
use crate::versions::{DeletedPage, StoredKey, UnconfirmedKey, versions_unsupported};
use crate::{Freshness, KeyStore, StoreError, StoreFuture};

/// What a keystore offers in addition to [`KeyStore`]. A wrapper doesn't return the extension of
/// the keystore behind it, because callers would then bypass the wrapper.
#[derive(Clone, Copy)]
pub enum Extension<'a> {
    /// The keystore only stores one value for each name.
    None,
    /// The keystore belongs to a cluster.
    Versioned(&'a dyn VersionedStore),
    /// The keystore is a [central server](crate::kes::KesStore), which performs all operations and
    /// never returns a key.
    Central(&'a KesStore),
    /// The keystore moves keys between two other keystores.
    Migration(&'a LiveMigration),
    /// The service can report the permissions of this server.
    PermissionCheck(&'a dyn PermissionCheck),
}

/// A service that reports permissions without a change to any key.
pub trait PermissionCheck: Sync {
    /// Returns a message for each permission that this server lacks for the key `name`.
    fn missing_permissions<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, Vec<String>>;
}

/// The additional features of a cluster's keystore: key versions, removed keys that can still be
/// restored, and aliases. [`KeyStore`] itself only reads the value of a key's first version.
pub trait VersionedStore: KeyStore {
    /// Returns whether keys can have several versions. They can't if the cluster stores its keys in
    /// an external keystore.
    fn has_versions(&self) -> bool;

    /// Returns whether the cluster may have deleted the key `name` although this node still has it
    /// in its cache.
    ///
    /// # Errors
    ///
    /// [`crate::StoreError::Unavailable`] if the cluster has no quorum.
    fn may_have_unseen_deletion<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, bool>;

    /// Returns a count that each deletion in an external keystore raises, on all nodes.
    fn deletion_count(&self) -> u64 {
        0
    }

    /// Reads all versions of the key `name` that this node knows. A node can lag behind the
    /// cluster, so the caller names the version that it needs: if the version `wanted` exists, the
    /// result is guaranteed to include it.
    ///
    /// # Errors
    ///
    /// Any error of [`KeyStore::get`].
    fn get_all<'a>(&'a self, name: KeyName<'a>, wanted: u32) -> StoreFuture<'a, StoredKey>;

    /// Reads only the first version of the key `name`, which has its type and its creator. Returns
    /// `None` if the caller needs [`Self::get_all`] for those, as for a key with added keys.
    ///
    /// # Errors
    ///
    /// [`StoreError::Unavailable`] if the cluster has to confirm the result, and has no quorum.
    fn get_first<'a>(
        &'a self,
        _name: KeyName<'a>,
        _freshness: Freshness,
    ) -> StoreFuture<'a, Option<StoredKey>> {
        Box::pin(async { Ok(None) })
    }

    /// Waits until this node has all acknowledged changes, and returns the index of the last log
    /// entry that it has applied. No key changes while that index stays the same. Returns `None`
    /// instead of a future if keys can also change without a log entry.
    ///
    /// # Errors
    ///
    /// [`StoreError::Unavailable`] if the cluster has no quorum.
    fn catch_up(&self) -> Option<StoreFuture<'_, u64>> {
        None
    }

    /// Reads this node's own, possibly outdated copy of the key `name`, if the node has lost its
    /// quorum and is in the phase `decrypt only`. Returns `None` in any other phase. Never waits,
    /// and fails only with [`StoreError::Unavailable`].
    fn get_without_quorum(&self, _name: KeyName<'_>) -> Option<Result<UnconfirmedKey, StoreError>> {
        None
    }

    /// Checks that the keystore has every change that was ever acknowledged. Changes may be missing
    /// after a second site has taken over from the original cluster.
    ///
    /// # Errors
    ///
    /// [`StoreError::Unavailable`] if changes may be missing.
    fn check_complete(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns the number of hours for which a key that is removed now can be restored, or 0 if
    /// removals are final.
    fn retention_hours(&self) -> u32;

    /// Lists removed keys that can still be restored, with the same paging as [`KeyStore::list`].
    /// Removed keys with the same name are never split across pages, so a page can exceed `limit`.
    fn list_deleted<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, DeletedPage>;

    /// Returns the key that `alias` refers to, or `None` if no such alias is stored.
    fn find_alias<'a>(
        &'a self,
        alias: &'a str,
        freshness: Freshness,
    ) -> StoreFuture<'a, Option<AliasTarget>>;

    /// Lists at most `limit` stored aliases in bytewise order, from `start` (inclusive).
    fn list_aliases<'a>(
        &'a self,
        start: &'a str,
        limit: usize,
    ) -> StoreFuture<'a, Vec<(String, AliasTarget)>>;
}

// These methods let callers use any keystore without matching on its extension.
impl dyn KeyStore {
    /// Returns the central server, or `None` if this is another keystore.
    pub fn central(&self) -> Option<&KesStore> {
        match self.extension() {
            Extension::Central(central) => Some(central),
            _ => None,
        }
    }

    /// Calls [`VersionedStore::has_versions`]. Other keystores have no versions.
    pub fn has_versions(&self) -> bool {
        match self.extension() {
            Extension::Versioned(store) => store.has_versions(),
            _ => false,
        }
    }

    /// Calls [`VersionedStore::may_have_unseen_deletion`]. A server without a cluster doesn't learn
    /// of deletions.
    pub fn may_have_unseen_deletion<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, bool> {
        match self.extension() {
            Extension::Versioned(store) => store.may_have_unseen_deletion(name),
            _ => Box::pin(async { Ok(false) }),
        }
    }

    /// Calls [`VersionedStore::get_all`]. Other keystores return their only value.
    pub fn get_all<'a>(&'a self, name: KeyName<'a>, wanted: u32) -> StoreFuture<'a, StoredKey> {
        match self.extension() {
            Extension::Versioned(store) => store.get_all(name, wanted),
            _ => Box::pin(async move { self.get(name).await.map(StoredKey::from) }),
        }
    }

    /// Calls [`VersionedStore::get_without_quorum`]. Other keystores need no quorum.
    pub fn get_without_quorum(
        &self,
        name: KeyName<'_>,
    ) -> Option<Result<UnconfirmedKey, StoreError>> {
        match self.extension() {
            Extension::Versioned(store) => store.get_without_quorum(name),
            _ => None,
        }
    }

    /// Calls [`VersionedStore::check_complete`]. Other keystores are always complete.
    ///
    /// # Errors
    ///
    /// [`StoreError::Unavailable`] if changes may be missing.
    pub fn check_complete(&self) -> Result<(), StoreError> {
        match self.extension() {
            Extension::Versioned(store) => store.check_complete(),
            _ => Ok(()),
        }
    }

    /// Calls [`VersionedStore::retention_hours`]. In other keystores, removals are final.
    pub fn retention_hours(&self) -> u32 {
        match self.extension() {
            Extension::Versioned(store) => store.retention_hours(),
            _ => 0,
        }
    }

    /// Calls [`VersionedStore::list_deleted`]. Fails for other keystores.
    pub fn list_deleted<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, DeletedPage> {
        match self.extension() {
            Extension::Versioned(store) => store.list_deleted(prefix, start, limit),
            _ => Box::pin(async { Err(versions_unsupported(self.describe().kind)) }),
        }
    }

    /// Calls [`VersionedStore::find_alias`]. Other keystores have no aliases.
    pub fn find_alias<'a>(
        &'a self,
        alias: &'a str,
        freshness: Freshness,
    ) -> StoreFuture<'a, Option<AliasTarget>> {
        match self.extension() {
            Extension::Versioned(store) => store.find_alias(alias, freshness),
            _ => Box::pin(async { Ok(None) }),
        }
    }

    /// Calls [`VersionedStore::list_aliases`]. Other keystores have no aliases.
    pub fn list_aliases<'a>(
        &'a self,
        start: &'a str,
        limit: usize,
    ) -> StoreFuture<'a, Vec<(String, AliasTarget)>> {
        match self.extension() {
            Extension::Versioned(store) => store.list_aliases(start, limit),
            _ => Box::pin(async { Ok(Vec::new()) }),
        }
    }
}
