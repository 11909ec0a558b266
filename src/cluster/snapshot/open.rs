//! Decrypts a snapshot file and validates it completely, before a restore changes anything.
//!
//! The decrypted content is an image. A restore turns its state into a sequence of operations,
//! which this module also builds. The validation applies the same operations to a scratch state.

use std::io::{self, Read};
use std::iter::Peekable;

use keswick_base::limits::{BATCH_BYTES_MAX, BATCH_PROPOSALS_MAX};
use keswick_crypto::at_rest::{
    ClusterId, Epoch, Keyring, RootKeyId, Sealer, SnapshotFormatError, SnapshotHeader,
};
use keswick_state_machine::image::{self, ImageError, Selection};
use keswick_state_machine::{
    Digest32, KeySettings, NamedKeys, Op, RecordCounts, Rejection, RemovedKey, RestoreDryRun,
    RestoreId, State, WholeKey,
};

use crate::root_key::seals::{RecordSealer, SealError};

/// Reason why this node can't restore a snapshot file.
#[derive(Debug, thiserror::Error)]
pub enum OpenSnapshotError {
    /// The file is not a snapshot file, or it is corrupted or truncated.
    #[error(transparent)]
    Sealed(#[from] SnapshotFormatError),
    /// The snapshot is encrypted with a root key that is not configured on this node.
    #[error(
        "the snapshot is encrypted with root key {key_id} (epoch {epoch}), which is not configured \
         on this node; add the key to `cluster.root_key` of every node, and try again"
    )]
    UnknownRootKey {
        /// ID of the missing root key.
        key_id: RootKeyId,
        /// The root key's [epoch](keswick_crypto::at_rest::Epoch) in the original cluster.
        epoch: Epoch,
    },
    /// Records in the snapshot need another root key, which is missing or wrong.
    #[error("failed to decrypt the records of the snapshot: {0}")]
    Seal(#[from] SealError),
    /// The decrypted content is not a valid cluster state.
    #[error("the content of the snapshot is invalid: {0}")]
    Image(ImageError),
    /// The content doesn't match the header, or contains an unfinished restore.
    #[error("snapshot is inconsistent")]
    Contradiction,
    /// A cluster would reject the content during a restore.
    #[error("the content of the snapshot is invalid: {0}")]
    Rejected(Rejection),
    /// The file cannot be read.
    #[error("failed to read the snapshot: {0}")]
    Io(io::Error),
}

/// Metadata and record counts of a snapshot file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotContents {
    /// ID of the cluster that the snapshot was taken from.
    pub cluster_id: ClusterId,
    /// ID of the root key that encrypts the snapshot.
    pub root_key_id: RootKeyId,
    /// Number of keys, policies and other records in the snapshot.
    pub counts: RecordCounts,
}

impl SnapshotContents {
    /// Reads the summary from the start of a snapshot file. `head` must hold at least
    /// [`SNAPSHOT_HEAD_BYTES`](keswick_crypto::at_rest::SNAPSHOT_HEAD_BYTES) bytes, or the whole
    /// file.
    ///
    /// # Errors
    ///
    /// [`OpenSnapshotError`] if `head` cannot be decrypted or parsed. Corruption after `head` is
    /// not detected.
    pub(crate) fn read(mut head: &[u8], seals: &RecordSealer) -> Result<Self, OpenSnapshotError> {
        let header = SnapshotHeader::read(&mut head)?;
        let sealer = sealer_of(&header, seals)?;
        let mut image = sealer.open_snapshot(&header, head)?;

        Ok(Self {
            cluster_id: header.cluster_id,
            root_key_id: header.root_key_id,
            counts: image::read_counts(&mut image).map_err(image_error)?,
        })
    }
}

/// Returns the `Sealer` that decrypts the snapshot file with this `header`.
fn sealer_of(header: &SnapshotHeader, seals: &RecordSealer) -> Result<Sealer, OpenSnapshotError> {
    let keyring = seals.keyring();
    let Some(key) = keyring.get(header.root_key_id) else {
        return Err(OpenSnapshotError::UnknownRootKey {
            key_id: header.root_key_id,
            epoch: header.epoch,
        });
    };

    Ok(Sealer::new(key, header.cluster_id, header.epoch))
}

/// Restore ID for the dry run that validates a snapshot. Any value will do, because no other
/// restore uses the scratch state.
const DRY_RUN_RESTORE_ID: RestoreId = 0;

/// A decrypted snapshot file that has passed all checks and can be restored.
pub(crate) struct OpenedSnapshot {
    state: State,
    /// Digest of the content. Cached, because computing it reads every record.
    digest: Digest32,
}

impl OpenedSnapshot {
    /// Decrypts and validates the whole snapshot file in `input`. To save memory, it shares equal
    /// records with the state `similar`. Blocks until done.
    ///
    /// # Errors
    ///
    /// [`OpenSnapshotError`] if the file cannot be read, decrypted or restored.
    pub(crate) fn open(
        input: impl Read,
        similar: &State,
        seals: &RecordSealer,
    ) -> Result<Self, OpenSnapshotError> {
        let state = read_selection(input, similar, Selection::All, seals)?;
        let digest = state.content_digest();
        Ok(Self { state, digest })
    }

    /// Returns the number of keys, policies and other records in the snapshot.
    pub(crate) fn counts(&self) -> RecordCounts {
        self.state.counts()
    }

    /// Returns the cluster state in the snapshot.
    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    /// Returns the operations that restore the snapshot, in batches of one log entry each.
    pub(crate) fn batches(&self, restore_id: RestoreId) -> impl Iterator<Item = Vec<Op>> + Send {
        batches_of(self.operations(restore_id))
    }

    /// Returns the operations that restore the snapshot. The first one begins the restore.
    pub(crate) fn operations(&self, restore_id: RestoreId) -> impl Iterator<Item = Op> + Send {
        let keys = key_operations(&self.state, restore_id).flatten();
        first_operations(&self.state, restore_id)
            .chain(keys)
            .chain(last_operations(&self.state, restore_id, self.digest))
    }
}

/// Decrypts and validates a snapshot file without a cluster, and returns its content. Blocks until
/// done.
///
/// # Errors
///
/// [`OpenSnapshotError`] if the file cannot be read, decrypted or restored.
pub fn read_snapshot(input: impl Read, keyring: Keyring) -> Result<State, OpenSnapshotError> {
    let seals = RecordSealer::new(keyring);
    read_selection(input, &State::default(), Selection::All, &seals)
}

/// Decrypts and validates a snapshot file, and returns the `selection` of its records. To save
/// memory, it shares equal records with the state `similar`. Blocks until done.
///
/// # Errors
///
/// [`OpenSnapshotError`] if the file cannot be read, decrypted or restored.
pub(crate) fn read_selection(
    mut input: impl Read,
    similar: &State,
    selection: Selection,
    seals: &RecordSealer,
) -> Result<State, OpenSnapshotError> {
    // `seals` has all of this node's root keys. The header names the one that decrypts the file.
    let header = SnapshotHeader::read(&mut input)?;
    let sealer = sealer_of(&header, seals)?;
    let mut image = sealer.open_snapshot(&header, input)?;
    // Reduce `similar` to what a snapshot file holds, so that its records can equal those of the
    // file.
    let state =
        image::read_sharing(&mut image, &similar.for_snapshot(), selection).map_err(image_error)?;

    let root = state.current_root();
    let is_consistent = state.cluster_id() == Some(header.cluster_id)
        && state.restore_in_progress().is_none()
        && root.is_some_and(|root| {
            (root.epoch, RootKeyId(root.key_id)) == (header.epoch, header.root_key_id)
        });
    if !is_consistent {
        return Err(OpenSnapshotError::Contradiction);
    }

    // Check that this node also has the root keys that encrypt the records inside the file.
    seals.check(&state)?;

    dry_run_restore(&state).map_err(OpenSnapshotError::Rejected)?;
    Ok(state)
}

/// Restores `snapshot` into a scratch state, so that a rejection is found before the real cluster
/// has changed.
fn dry_run_restore(snapshot: &State) -> Result<(), Rejection> {
    let mut dry_run = RestoreDryRun::new(snapshot)?;
    for batch in batches_of(first_operations(snapshot, DRY_RUN_RESTORE_ID)) {
        dry_run.apply(batch)?;
    }

    // After each name, check its restored keys and drop them from the scratch state, so that the
    // dry run never holds a second copy of all keys.
    for ops_of_name in key_operations(snapshot, DRY_RUN_RESTORE_ID) {
        batches_of(ops_of_name.into_iter()).try_for_each(|batch| dry_run.apply(batch))?;
        dry_run.release_keys()?;
    }

    // The scratch state no longer has the keys, so the expected digest omits them too.
    let digest = dry_run.finish_keys()?;
    dry_run.apply(last_operations(snapshot, DRY_RUN_RESTORE_ID, digest))
}

/// Returns the operations that begin the restore, and restore the policies and identities.
fn first_operations(snapshot: &State, restore_id: RestoreId) -> impl Iterator<Item = Op> + Send {
    let begin = snapshot.cluster_id().map(|cluster_id| Op::BeginRestore {
        restore_id,
        cluster_id,
        roots: snapshot.roots().to_vec(),
    });

    let policies = snapshot.policies().map(move |(name, policy)| {
        let name = name.to_owned();
        let policy = policy.clone();
        Op::LoadPolicy {
            restore_id,
            name,
            policy,
        }
    });

    let identities = snapshot.identities().map(move |(identity, assignment)| {
        let identity = identity.to_owned();
        let assignment = assignment.clone();
        Op::LoadIdentity {
            restore_id,
            identity,
            assignment,
        }
    });

    begin.into_iter().chain(policies).chain(identities)
}

/// Returns the operations that restore the keys, grouped by key name.
fn key_operations(snapshot: &State, restore_id: RestoreId) -> impl Iterator<Item = Vec<Op>> + Send {
    snapshot
        .key_names()
        .into_iter()
        .map(move |name| restore_keys(restore_id, name, snapshot.named_keys(name)))
}

/// Returns the operations that set the [cluster clock](keswick_state_machine::State::hours), and
/// end the restore if its result has the content digest `digest`.
///
/// The clock is restored only if the snapshot has key versions, key settings or removed keys, whose
/// deadlines refer to it.
fn last_operations(snapshot: &State, restore_id: RestoreId, digest: Digest32) -> Vec<Op> {
    let hours = snapshot.needs_versions().then(|| Op::LoadHours {
        restore_id,
        hours: snapshot.hours(),
    });
    let end = Op::EndRestore { restore_id, digest };
    hours.into_iter().chain([end]).collect()
}

/// Builds the operations that restore the current key and all removed keys with the given name.
fn restore_keys(restore_id: RestoreId, name: &str, keys: NamedKeys) -> Vec<Op> {
    let NamedKeys { current, removed } = keys;
    let mut ops = Vec::new();
    let restore_attributes = |key_id, attributes| Op::LoadAttributes {
        restore_id,
        name: name.to_owned(),
        key: key_id,
        attributes,
    };

    if let Some(key) = current {
        let key_id = key.id();
        // Snapshot files don't record when a key was last used.
        let WholeKey {
            record,
            versions,
            settings,
            last_uses: _,
            attributes,
        } = key;

        ops.push(Op::LoadKey {
            restore_id,
            name: name.to_owned(),
            record,
        });

        for (number, record) in versions {
            ops.push(Op::LoadVersion {
                restore_id,
                name: name.to_owned(),
                number,
                record,
            });
        }

        if settings != KeySettings::default() {
            ops.push(Op::LoadSettings {
                restore_id,
                name: name.to_owned(),
                settings,
            });
        }
        ops.extend(attributes.map(|attributes| restore_attributes(key_id, attributes)));
    }

    for (deleted, versions, attributes) in removed.into_iter().map(RemovedKey::into_records) {
        let key_id = deleted.key.request_id;
        ops.push(Op::LoadRemovedKey {
            restore_id,
            name: name.to_owned(),
            deleted,
        });

        for (number, record) in versions {
            ops.push(Op::LoadRemovedVersion {
                restore_id,
                name: name.to_owned(),
                key: key_id,
                number,
                record,
            });
        }
        ops.extend(attributes.map(|attributes| restore_attributes(key_id, attributes)));
    }

    ops
}

/// Splits `operations` into batches of one log entry each.
fn batches_of(operations: impl Iterator<Item = Op>) -> impl Iterator<Item = Vec<Op>> {
    let mut operations = operations.peekable();
    std::iter::from_fn(move || next_batch(&mut operations))
}

/// Takes as many operations as fit into one log entry. Returns `None` if none are left.
fn next_batch(operations: &mut Peekable<impl Iterator<Item = Op>>) -> Option<Vec<Op>> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while let Some(op) = operations.next_if(|op| {
        // Always take the first operation, even an oversized one, to guarantee progress.
        batch.is_empty()
            || (batch.len() < BATCH_PROPOSALS_MAX && bytes + op.size_hint() <= BATCH_BYTES_MAX)
    }) {
        bytes += op.size_hint();
        batch.push(op);
    }

    (!batch.is_empty()).then_some(batch)
}

/// Attributes an error to the layer that caused it: reading the file, decrypting it, or parsing its
/// content.
fn image_error(error: ImageError) -> OpenSnapshotError {
    let ImageError::Io(error) = error else {
        return OpenSnapshotError::Image(error);
    };

    // The decrypting reader implements `Read`, so it reports its own errors inside an `io::Error`.
    let is_decryption_error =
        |inner: &(dyn std::error::Error + 'static)| inner.is::<SnapshotFormatError>();
    match error.get_ref() {
        Some(inner) if is_decryption_error(inner) => {
            OpenSnapshotError::Sealed(SnapshotFormatError::NotAuthentic)
        }
        _ => OpenSnapshotError::Io(error),
    }
}

#[cfg(test)]
mod tests;
