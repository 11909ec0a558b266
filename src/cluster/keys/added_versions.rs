//! Finds and restores the disabled and removed versions of
//! [added keys](keswick_state_machine::RemovedStage::Added).

use keswick_keystore::StoreError;
use keswick_state_machine::{Op, RequestId, State, VersionStage};

use crate::keys::keystore::RaftKeyStore;
use crate::replica::Replica;

impl<R: Replica> RaftKeyStore<R> {
    /// Decides which key is meant by a request to restore or purge version `number` of `name`. The
    /// current key and each of its added keys may all have a version with that number.
    ///
    /// Returns the ID of the added key whose version is disabled or removed. Returns `None` if the
    /// current key is meant: its own version is disabled, removed or erased, or no added key fits.
    pub(crate) async fn added_key_with(
        &self,
        name: &str,
        number: u32,
    ) -> Result<Option<RequestId>, StoreError> {
        let key = self.current_key_id(name).await?;
        let candidates = self.raft.with_state(|state| {
            let is_own_version_meant = matches!(
                state.stage(name, number),
                Some(VersionStage::Disabled | VersionStage::Removed { .. } | VersionStage::Erased)
            );
            if is_own_version_meant {
                return Vec::new();
            }

            let has_version = |id: &RequestId| {
                restorable_versions(state, name, *id)
                    .iter()
                    .any(|(restorable, _)| *restorable == number)
            };
            state
                .added_keys(name, key)
                .map(|(id, _)| id)
                .filter(has_version)
                .collect::<Vec<_>>()
        });

        match candidates[..] {
            [] => Ok(None),
            [id] => Ok(Some(id)),
            _ => Err(StoreError::Refused(format!(
                "several keys that were added to this key have such a version {number}; choose one \
                 with --id, see 'kes key ls --deleted'"
            ))),
        }
    }

    /// Lets version `number` of the added key `id` decrypt again.
    pub(crate) async fn restore_added_version(
        &self,
        name: &str,
        id: RequestId,
        number: u32,
    ) -> Result<(), StoreError> {
        self.catch_up().await?;
        let restore = |name, _| Op::RestoreAddedVersion {
            name,
            key: id,
            number,
        };
        self.change_key(name, restore).await
    }
}

/// Returns the numbers of the disabled and removed versions of the removed key `id`. Each comes
/// with the hours until the version is erased, or with `None` if it is only disabled.
pub(crate) fn restorable_versions(
    state: &State,
    name: &str,
    id: RequestId,
) -> Vec<(u32, Option<u64>)> {
    state
        .removed_versions_of(name, id)
        .filter_map(|(number, version)| match version.stage {
            VersionStage::Disabled => Some((number, None)),
            VersionStage::Removed { until } => {
                Some((number, Some(until.saturating_sub(state.hours()))))
            }
            VersionStage::Added | VersionStage::Used | VersionStage::Erased => None,
        })
        .collect()
}
