//! Purges key versions, and checks with the members that a key or a version may be purged.

use keswick_base::cluster_error::ClusterError;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_keystore::StoreError;
use keswick_keystore::command::PurgePrecondition;
use keswick_state_machine::{Op, RequestId};
use tokio::sync::SemaphorePermit;

use crate::error::{failed, unavailable};
use crate::keys::keystore::RaftKeyStore;
use crate::keys::versions::erased_first_version;
use crate::replica::Replica;

impl<R: Replica> RaftKeyStore<R> {
    /// Counts a purge as in progress until the result is dropped.
    ///
    /// # Errors
    ///
    /// [`StoreError::Overloaded`] if too many purges are in progress.
    pub(crate) fn begin_purge(&self) -> Result<SemaphorePermit<'_>, StoreError> {
        self.purges
            .try_acquire()
            .map_err(|_| unavailable(ClusterError::Overloaded))
    }

    /// Checks that no member can still encrypt with a
    /// [removed key](keswick_state_machine::RemovedKeyRecord) or version of `name`, before it is
    /// purged. Each member must have applied the removal, or must have stopped serving keys.
    ///
    /// # Errors
    ///
    /// [`StoreError::Refused`] if a member has not confirmed the removal, or objects to the purge.
    pub(crate) async fn check_members(
        &self,
        name: &str,
        check: PurgePrecondition,
    ) -> Result<(), StoreError> {
        if check == PurgePrecondition::Skipped {
            return Ok(());
        }

        // Catch up with the leader first, because this node may not know of a member that has just
        // joined.
        self.raft.read_barrier().await.map_err(unavailable)?;
        // A member objects if the cluster's history is in doubt, for example because the member has
        // log entries that the leader lacks.
        let (objection, unconfirmed) = tokio::join!(
            self.raft.check_objections(),
            self.raft.members_that_may_use(name)
        );
        objection.map_err(|objection| StoreError::Refused(objection.to_string()))?;
        if unconfirmed.is_empty() {
            return Ok(());
        }

        Err(StoreError::Refused(format!(
            "no confirmation of the removal from {}. Clients of such a member may still encrypt \
             with the key, and a purge would lose their data. Wait for its `stale_reads`, or start \
             it if it is still a member. If it has certainly stopped, use --skip-member-check",
            unconfirmed.join(", ")
        )))
    }

    /// Erases version `number` of the key `name`, or of the removed key `added` that is part of it.
    /// Returns the names of the nodes whose disks may still hold the version.
    pub(crate) async fn purge_version(
        &self,
        name: &str,
        added: Option<RequestId>,
        number: u32,
        check: PurgePrecondition,
    ) -> Result<Vec<String>, StoreError> {
        let _permit = self.begin_purge()?;
        let key = match added {
            Some(id) => {
                self.catch_up().await?;
                id
            }
            None => self.current_key_id(name).await?,
        };
        self.check_members(name, check).await?;

        let wipes = true;
        self.propose_change(self.version_purge_op(name, key, number, wipes)?)
            .await?;
        Ok(self.raft.until_wiped().await)
    }

    /// Builds the operation that erases a version of `key`, which is the ID of the current key
    /// `name` or of a removed key that was added to it. With `wipes`, the nodes also wipe leftover
    /// data of the version from their disks.
    pub(crate) fn version_purge_op(
        &self,
        name: &str,
        key: RequestId,
        number: u32,
        wipes: bool,
    ) -> Result<Op, StoreError> {
        self.raft.with_state(|state| {
            let added = state.removed_record(name, key).map(|deleted| &deleted.key);
            let current = state.key(name).filter(|current| current.request_id == key);
            let record = added.or(current).ok_or(StoreError::NotFound)?;

            // The key's own record holds the first version, so a placeholder must replace it.
            let first = if number == FIRST_VERSION {
                Some(erased_first_version(&self.seals, state, name, record).map_err(failed)?)
            } else {
                None
            };
            let name = name.to_owned();

            Ok(match added {
                Some(_) => Op::PurgeAddedVersion {
                    name,
                    key,
                    number,
                    first,
                    wipes,
                },
                None => Op::PurgeVersion {
                    name,
                    key,
                    number,
                    first,
                    wipes,
                },
            })
        })
    }
}
