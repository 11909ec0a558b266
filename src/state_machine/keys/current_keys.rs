//! Creates keys, and deletes them permanently. `removed_keys` has the deletions that can be undone.

use crate::apply::Batch;
use crate::command::RequestId;
use crate::keys::settings::KeySettings;
use crate::outcome::{Outcome, Rejection};
use crate::record::{KeyRecord, SealedVersion};

impl Batch<'_> {
    /// Creates the key `name`. Succeeds without a change if the same request has created it before.
    pub(crate) fn create_key(
        &mut self,
        request_id: RequestId,
        name: &str,
        record: &KeyRecord,
    ) -> Result<Outcome, Rejection> {
        if let Some(existing) = self.state.key(name) {
            return if existing.request_id == request_id {
                Ok(Outcome::Created)
            } else {
                Err(Rejection::Exists)
            };
        }
        self.check_versions(&record.versions)?;
        self.check_secret_capacity(name, record.sealed_bytes())?;

        let record = KeyRecord {
            request_id,
            ..record.clone()
        };
        self.put(name, record)?;
        Ok(Outcome::Created)
    }

    /// Permanently deletes the key `name`, unless it is protected. Also deletes its
    /// [added keys](crate::RemovedStage::Added).
    pub(crate) fn delete_key(&mut self, name: &str) -> Result<Outcome, Rejection> {
        let creation_request = self.state.key(name).ok_or(Rejection::NotFound)?.request_id;
        self.check_deletion_allowed(name)?;
        self.drop_added_keys(name, creation_request)?;
        self.drop_key(name)
    }

    /// Deletes the key `name` with its versions, settings and usage times. Unlike
    /// [`Self::delete_key`], this checks no protection, and leaves all earlier keys of the name.
    pub(crate) fn drop_key(&mut self, name: &str) -> Result<Outcome, Rejection> {
        let creation_request = self.state.key(name).ok_or(Rejection::NotFound)?.request_id;

        self.remove_uses(name)?;
        self.put_settings(name, KeySettings::default())?;
        self.remove::<KeyRecord>(name)?;
        self.remove_versions(name)?;
        self.drop_orphaned_attributes(name, creation_request);

        // The request that created the key may be proposed again. `create_key` recognizes such a
        // repetition by the key's record, which is now deleted. Remember that the request has
        // succeeded, so that a repetition doesn't bring the key back.
        self.remember_outcome(creation_request, Outcome::Created);
        self.count_deletion();
        Ok(Outcome::Deleted)
    }

    /// Checks that there is at least one version, that the numbers are positive and ascending, and
    /// that each version is encrypted with a root key in use.
    pub(crate) fn check_versions(&self, versions: &[SealedVersion]) -> Result<(), Rejection> {
        let is_first_valid = versions.first().is_some_and(|first| first.version > 0);
        let mut pairs = versions.windows(2);
        if !is_first_valid || !pairs.all(|pair| pair[0].version < pair[1].version) {
            return Err(Rejection::InvalidRecord);
        }

        for version in versions {
            self.check_sealed(&version.sealed)?;
        }
        Ok(())
    }
}
