//! What the two sides of a merge, the snapshot and the cluster, have under one name.

use keswick_base::clock::Timestamp;
use keswick_base::secret::SecretBytes;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_state_machine::{
    NamedKeys, RemovedKey, RemovedStage, RequestId, Sealed, State, VersionRecord, VersionStage,
    WholeKey,
};

use crate::root_key::records::open_version;
use crate::root_key::seals::{RecordSealer, SealError};

/// Whether an [`Entry`] is *in use*, which means that clients can reach it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Usage {
    /// It is current, or added to the current key.
    InUse,
    /// It is removed, or added to a removed key.
    Removed,
}

/// A key or a KV secret on one side of a merge. Its *material* is the confidential bytes of its
/// versions. An entry is current, [removed](keswick_state_machine::RemovedKeyRecord), or an
/// [added key](keswick_state_machine::RemovedStage::Added).
///
/// For example, the key `k` is removed by mistake, and a client creates a new `k`. The operator
/// adds the old key to the new one, so that `k` decrypts the ciphertexts of both.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) key: WholeKey,
    /// Time and stage of the removal, or `None` for the current entry.
    pub(super) removal: Option<(Timestamp, RemovedStage)>,
}

impl Entry {
    /// Returns the current entry first, and then all others.
    pub(super) fn all(keys: NamedKeys) -> Vec<Self> {
        let NamedKeys { current, removed } = keys;
        let current = current.map(|key| Self { key, removal: None });
        let removed = removed.into_iter().map(|removed| {
            let RemovedKey {
                key,
                removed_at,
                stage,
            } = removed;
            let removal = Some((removed_at, stage));
            Self { key, removal }
        });
        current.into_iter().chain(removed).collect()
    }

    pub(super) fn id(&self) -> RequestId {
        self.key.id()
    }

    pub(super) fn is_current(&self) -> bool {
        self.removal.is_none()
    }

    /// Returns the ID of the key that this key was added to, or `None` if it is no added key.
    pub(super) fn owner(&self) -> Option<RequestId> {
        let (_, stage) = self.removal?;
        stage.added_to()
    }

    /// Returns the ID of the key through which clients reach this one: that of its owner if it is
    /// an added key, and otherwise its own.
    pub(super) fn owner_or_id(&self) -> RequestId {
        self.owner().unwrap_or(self.id())
    }

    /// Iterates over the versions after the first, in ascending order.
    pub(super) fn later_versions(&self) -> impl DoubleEndedIterator<Item = (u32, &VersionRecord)> {
        self.key
            .versions
            .iter()
            .filter(|(number, _)| *number > FIRST_VERSION)
            .map(|(number, version)| (*number, version))
    }

    pub(super) fn is_first_version_erased(&self) -> bool {
        let first = self.key.version(FIRST_VERSION);
        first.is_some_and(|first| first.stage == VersionStage::Erased)
    }
}

/// The snapshot or the cluster, with its entries of one name.
pub(super) struct Side<'a> {
    pub(super) state: &'a State,
    entries: Vec<Entry>,
}

impl Side<'_> {
    pub(super) fn current(&self) -> Option<&Entry> {
        self.entries.first().filter(|entry| entry.is_current())
    }

    pub(super) fn find(&self, id: RequestId) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.id() == id)
    }

    /// Iterates over all entries but the added keys.
    pub(super) fn without_owner(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| entry.owner().is_none())
    }

    pub(super) fn added_to(&self, owner: RequestId) -> impl Iterator<Item = &Entry> {
        self.entries
            .iter()
            .filter(move |entry| entry.owner() == Some(owner))
    }

    /// Returns whether `entry`, which belongs to this side, is in use.
    pub(super) fn usage(&self, entry: &Entry) -> Usage {
        if self.current().map(Entry::id) == Some(entry.owner_or_id()) {
            Usage::InUse
        } else {
            Usage::Removed
        }
    }
}

/// Both sides of the merge of one name.
pub(super) struct Sides<'a> {
    /// Has the *snapshot entries*: the entries to merge.
    pub(super) snapshot: Side<'a>,
    /// Has their [`Counterpart`](super::cases::Counterpart)s.
    pub(super) cluster: Side<'a>,
    pub(super) seals: &'a RecordSealer,
    pub(super) name: &'a str,
}

impl<'a> Sides<'a> {
    pub(super) fn new(
        snapshot: &'a State,
        cluster: &'a State,
        seals: &'a RecordSealer,
        name: &'a str,
    ) -> Self {
        let side = |state: &'a State| Side {
            state,
            entries: Entry::all(state.named_keys(name)),
        };
        Self {
            snapshot: side(snapshot),
            cluster: side(cluster),
            seals,
            name,
        }
    }

    /// Decrypts the version `number` of a snapshot entry and of its counterpart.
    pub(super) fn open_both(
        &self,
        number: u32,
        source: &Sealed,
        counterpart: &Sealed,
    ) -> Result<[SecretBytes; 2], SealError> {
        let open = |state, sealed| open_version(self.seals, state, self.name, number, sealed);
        Ok([
            open(self.snapshot.state, source)?,
            open(self.cluster.state, counterpart)?,
        ])
    }

    /// Decrypts the first version of a snapshot entry and of its counterpart.
    pub(super) fn open_first_versions(
        &self,
        source: &Entry,
        counterpart: &Entry,
    ) -> Result<[SecretBytes; 2], SealError> {
        // A key's own record holds only the first version, so that is what `latest` returns. A
        // record without any version gets the same error as a malformed ciphertext.
        let (source, counterpart) = source
            .key
            .record
            .latest()
            .zip(counterpart.key.record.latest())
            .ok_or(SealError::UnknownEpoch(None))?;
        self.open_both(FIRST_VERSION, &source.sealed, &counterpart.sealed)
    }
}
