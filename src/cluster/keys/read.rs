//! Reads and lists keys in this node's state, and decides when the node must catch up with the
//! leader first.
//!
//! Catching up is a [read barrier](keswick_raft::Reads::read_barrier). A node is *stale* if it has
//! been out of contact with a quorum for too long.

use keswick_base::name::is_metadata_entry;
use keswick_base::secret::SecretBytes;
use keswick_base::stored_name::AFTER_SECRET_NAMES;
use keswick_keystore::{Freshness, Page, StoreError};
use keswick_raft::ClusterError;
use keswick_state_machine::{KeyRecord, State};

use crate::error::{awaits_merge, failed, unavailable};
use crate::keys::keystore::RaftKeyStore;
use crate::replica::Replica;
use crate::root_key::records::KEY_KIND;
use crate::root_key::seals::SealError;

/// Largest listing that runs in the calling task, because moving it to a blocking thread would cost
/// more. The server's own lookups and the usual page of AWS KMS stay below this size.
const INLINE_LISTING_MAX: usize = 128;

impl<R: Replica> RaftKeyStore<R> {
    /// Reads a key from this node's local state, decrypting it with `open`. If the key is missing
    /// or `is_enough` rejects it, catches up with the leader and reads again.
    pub(crate) async fn load<T>(
        &self,
        open: impl Fn(&State) -> Result<Option<T>, SealError>,
        is_enough: impl Fn(&T) -> bool,
    ) -> Result<T, StoreError> {
        // Trust a local hit, unless this node is stale and may have missed the deletion of the key.
        if !self.raft.is_stale()
            && let Some(found) = self.read_local(&open)?
            && is_enough(&found)
        {
            return Ok(found);
        }

        self.raft.read_barrier().await.map_err(unavailable)?;
        match (self.read_local(open)?, self.raft.duplicate_cluster_error()) {
            (Some(found), _) => Ok(found),
            // The members in a second site have replaced those of a lost site. The lost site may
            // have had the key, and its keys have not been merged in yet.
            (None, _) if self.raft.with_state(State::awaits_merge) => Err(awaits_merge()),
            // A second cluster with the same ID exists, and it may have the key.
            (None, Some(duplicate)) => Err(unavailable(duplicate)),
            (None, None) => Err(StoreError::NotFound),
        }
    }

    /// Like [`Self::load`], but accepts whatever `find` returns. Fails with `NotFound` if `find`
    /// returns `None` even after this node has caught up.
    pub(crate) async fn load_or_not_found<T>(
        &self,
        find: impl Fn(&State) -> Result<Option<T>, SealError>,
    ) -> Result<T, StoreError> {
        self.load(find, |_| true).await
    }

    /// Reads from the state. Catches up with the leader first if `freshness` demands it, or if this
    /// node is stale.
    pub(crate) async fn read_state<T>(
        &self,
        freshness: Freshness,
        read: impl FnOnce(&State) -> T,
    ) -> Result<T, StoreError> {
        if freshness == Freshness::Confirmed || self.raft.is_stale() {
            self.raft.read_barrier().await.map_err(unavailable)?;
        }
        self.read_local(|state| Ok(read(state)))
    }

    /// Catches up with the leader, because clients assume that unlisted keys don't exist, and then
    /// calls `list`, which returns about `limit` items.
    pub(crate) async fn list_state<T: Send + 'static>(
        &self,
        limit: usize,
        list: impl FnOnce(&State) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let state = self.read_state(Freshness::Confirmed, State::clone).await?;
        if limit <= INLINE_LISTING_MAX {
            Ok(list(&state))
        } else {
            self.raft
                .run_blocking(move || list(&state))
                .await
                .map_err(unavailable)
        }
    }

    /// Calls `open` on this node's state. Fails if the keys are not in the cluster, or if a
    /// snapshot is being restored, because the state may then lack keys.
    fn read_local<T>(
        &self,
        open: impl FnOnce(&State) -> Result<T, SealError>,
    ) -> Result<T, StoreError> {
        self.raft.with_state(|state| {
            self.check_key_location(state)?;
            if state.restore_in_progress().is_some() {
                return Err(unavailable(ClusterError::Restoring));
            }
            open(state).map_err(failed)
        })
    }

    /// Decrypts the first version of the key `name`. Returns `None` if there is no such key.
    pub(crate) fn open_first_version(
        &self,
        state: &State,
        name: &str,
    ) -> Result<Option<SecretBytes>, SealError> {
        // `latest` returns the first version, because the key's record holds only that one. Later
        // versions have records of their own.
        let Some(version) = state.key(name).and_then(KeyRecord::latest) else {
            return Ok(None);
        };
        let opened = self.seals.open(state, KEY_KIND, name, &version.sealed)?;
        Ok(Some(opened))
    }

    /// Lists up to `limit` key names that begin with `prefix`, from `start` on. Omits the entries
    /// that the server stores for its own purposes.
    pub(super) async fn page(
        &self,
        prefix: &str,
        start: Option<&str>,
        limit: usize,
    ) -> Result<Page, StoreError> {
        let prefix = prefix.to_owned();
        let start = start.unwrap_or_default().max(&prefix).to_owned();
        self.list_state(limit, move |state| {
            // KV secrets are stored among the keys, and sort before them. Start after the secrets.
            let mut names = state
                .keys_from(start.as_str().max(AFTER_SECRET_NAMES))
                .map(|(name, _)| name)
                .take_while(|name| name.starts_with(&prefix))
                .filter(|name| !is_metadata_entry(name))
                .map(str::to_owned);
            Page {
                names: names.by_ref().take(limit).collect(),
                next: names.next(),
                expired: Vec::new(),
            }
        })
        .await
    }
}
