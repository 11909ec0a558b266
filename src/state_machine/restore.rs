//! Begins and ends the restore of a snapshot file into an empty cluster.
//!
//! Both steps increment the [delete epoch](crate::State::delete_epoch), which makes the nodes
//! reload their cached keys, because a key name may refer to another key afterwards.

use keswick_crypto::at_rest::ClusterId;

use crate::apply::Batch;
use crate::command::RestoreId;
use crate::keys::attributes::KeyAttributes;
use crate::keys::removed_keys::{RemovedKeyRecord, RemovedVersion};
use crate::keys::settings::KeySettings;
use crate::keys::uses::LastUse;
use crate::outcome::{Outcome, Rejection};
use crate::record::{
    AssignmentRecord, Digest32, Header, KeyLocation, KeyRecord, PolicyRecord, RootKeyInfo,
    VersionRecord,
};
use crate::root_keys::check_roots;

impl Batch<'_> {
    /// Begins a restore, and adopts the snapshot's cluster ID and root keys. The cluster must be
    /// empty, or hold only an unfinished restore, which this one replaces.
    pub(crate) fn begin_restore(
        &mut self,
        restore_id: RestoreId,
        cluster_id: ClusterId,
        roots: &[RootKeyInfo],
    ) -> Result<Outcome, Rejection> {
        let mut header = Header::clone(&self.state.header);
        // The proposal is a repetition.
        if header.restoring == Some(restore_id) || header.restored == Some(restore_id) {
            return Ok(Outcome::Done);
        }

        let is_migrating = matches!(header.place, KeyLocation::Migrating(_));
        let is_empty = self.state.counts() == Default::default() && !is_migrating;
        if header.restoring.is_none() && !is_empty {
            return Err(Rejection::NotEmpty);
        }
        check_roots(roots)?;

        header.cluster_id = Some(cluster_id);
        header.roots = roots.to_vec();
        header.delete_epoch = header.delete_epoch.saturating_add(1);
        header.restoring = Some(restore_id);
        self.set_header(header);

        // Discard whatever an unfinished restore has loaded.
        self.clear::<PolicyRecord>();
        self.clear::<AssignmentRecord>();
        self.clear::<KeyRecord>();
        self.clear::<VersionRecord>();
        self.clear::<KeySettings>();
        self.clear::<LastUse>();
        self.clear::<RemovedKeyRecord>();
        self.clear::<RemovedVersion>();
        self.clear::<KeyAttributes>();
        Ok(Outcome::Done)
    }

    /// Stores a key from the snapshot file.
    pub(crate) fn load_key(
        &mut self,
        name: &str,
        record: &KeyRecord,
    ) -> Result<Outcome, Rejection> {
        self.check_versions(&record.versions)?;
        self.put(name, record.clone())?;
        Ok(Outcome::Done)
    }

    /// Ends the restore, if the loaded records match the snapshot's `digest`.
    pub(crate) fn end_restore(
        &mut self,
        restore_id: RestoreId,
        digest: &Digest32,
    ) -> Result<Outcome, Rejection> {
        let mut header = Header::clone(&self.state.header);
        match header.restoring {
            // The proposal is a repetition.
            None if header.restored == Some(restore_id) => return Ok(Outcome::Done),
            Some(in_progress) if in_progress == restore_id => {}
            _ => return Err(Rejection::NotRestoring),
        }
        if self.state.content_digest() != *digest {
            return Err(Rejection::DigestMismatch);
        }

        header.delete_epoch = header.delete_epoch.saturating_add(1);
        header.restoring = None;
        header.restored = Some(restore_id);
        self.set_header(header);
        Ok(Outcome::Done)
    }
}
