//! Copies records of the snapshot for a merge into the cluster. Each copy is re-encrypted with the
//! cluster's root key. Its deadlines are converted to the
//! [cluster clock](keswick_state_machine::State::hours), which differs from the clock in the
//! snapshot.

use std::collections::BTreeSet;

use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_state_machine::{
    KeyRecord, KeySettings, MergedKey, MergedRecord, RemovedKeyRecord, RemovedStage, RequestId,
    Schedule, Sealed, SealedVersion, VersionRecord, VersionStage, WholeKey,
};

use super::sides::{Entry, Sides};
use crate::keys::versions::erased_first_version;
use crate::root_key::records::{open_version, seal_version};
use crate::root_key::seals::SealError;

impl Sides<'_> {
    /// Copies `source` with at most two versions: the first one and the active one. The active
    /// version is the one that encrypts, or the highest version of a secret.
    ///
    /// These two make the key usable, and keep the copy small. The merge plans again after it has
    /// stored the copy, and then adds the other versions and the attributes.
    pub(super) fn copy(&self, source: &Entry) -> Result<MergedKey, SealError> {
        let mut key = source.key.clone();
        let needed = [FIRST_VERSION, key.active_version()];
        key.versions.retain(|(number, _)| needed.contains(number));
        for (number, material) in key.material_mut() {
            *material = self.reseal(number, material)?;
        }

        let WholeKey {
            record,
            mut versions,
            settings:
                KeySettings {
                    is_disabled,
                    schedule,
                },
            // Snapshot files don't record when a key was last used.
            last_uses: _,
            // A later plan copies the attributes.
            attributes: _,
        } = key;

        for (_, version) in &mut versions {
            version.stage = self.to_cluster_stage(version.stage);
        }

        let schedule = schedule.map(|Schedule { every, next }| Schedule {
            every,
            next: self.to_cluster_hour(next),
        });
        let settings = KeySettings {
            is_disabled,
            schedule,
        };

        let record = match source.removal {
            None => MergedRecord::Current(record, settings),
            Some((deleted_at, stage)) => MergedRecord::Removed(RemovedKeyRecord {
                key: record,
                settings,
                deleted_at,
                stage: match stage {
                    RemovedStage::Kept { until } => RemovedStage::Kept {
                        until: self.to_cluster_hour(until),
                    },
                    RemovedStage::Added { .. } | RemovedStage::AddedWithHmacOf { .. } => stage,
                },
            }),
        };
        Ok(MergedKey { record, versions })
    }

    /// Copies the added key `source` as a part of the cluster's key `owner`.
    pub(super) fn copy_as_added(
        &self,
        source: &Entry,
        owner: RequestId,
    ) -> Result<MergedKey, SealError> {
        // An added key can supply the HMAC key of its owner (`gives_hmac`). Keep that only if the
        // merge also creates the owner. An owner that the cluster already has must keep its HMAC
        // key, because object stores derive credentials from it.
        let is_owner_new = self.cluster.find(owner).is_none();

        let mut copy = self.copy(source)?;
        if let MergedRecord::Removed(RemovedKeyRecord { stage, .. }) = &mut copy.record {
            *stage = stage.as_part_of(owner, stage.gives_hmac() && is_owner_new);
        }
        Ok(copy)
    }

    pub(super) fn copy_version(
        &self,
        number: u32,
        version: &VersionRecord,
    ) -> Result<VersionRecord, SealError> {
        let mut copy = version.clone();
        copy.stage = self.to_cluster_stage(version.stage);
        // An erased version has no ciphertext.
        if !version.sealed.is_empty() {
            copy.sealed = self.reseal(number, &version.sealed)?;
        }
        Ok(copy)
    }

    /// Packs the versions `numbers` of `source` into a new added key, as if the snapshot had one.
    /// Returns `None` if `numbers` is empty.
    ///
    /// For example, both sides have rotated the key, so each has a different version 2. The cluster
    /// keeps its own, and the snapshot's version 2 decrypts as part of the added key.
    pub(super) fn versions_as_added_key(
        &self,
        source: &Entry,
        numbers: &BTreeSet<u32>,
    ) -> Result<Option<Entry>, SealError> {
        let Some(lowest) = numbers
            .first()
            .and_then(|number| source.key.version(*number))
        else {
            return Ok(None);
        };

        // Every key needs a first version. Use an erased one: the owner already has the real one,
        // and a duplicate would keep decrypting after the owner's is disabled.
        //
        // An erased first version consists of a placeholder in the key's own record, and a version
        // record with the stage `Erased`.
        let record = &source.key.record;
        let placeholder = erased_first_version(self.seals, self.snapshot.state, self.name, record)?;
        let mut versions = source.key.versions.clone();
        versions.retain(|(number, _)| numbers.contains(number));
        versions.insert(0, (FIRST_VERSION, lowest.erased()));

        let key = WholeKey {
            record: KeyRecord {
                // The ID is the same in every merge, so that a repeated merge recognizes the key.
                request_id: lowest.request_id,
                versions: vec![SealedVersion {
                    version: FIRST_VERSION,
                    sealed: placeholder,
                }],
                created_at: lowest.created_at,
                kind: record.kind.clone(),
            },
            versions,
            settings: KeySettings::default(),
            last_uses: Vec::new(),
            attributes: None,
        };

        let stage = RemovedStage::Added {
            to: source.id(),
            gives_hmac: false,
        };
        // An added key is stored as a removed key, so it needs a time of removal.
        let removal = Some((lowest.created_at, stage));
        Ok(Some(Entry { key, removal }))
    }

    /// Re-encrypts a version from the snapshot with the cluster's root key.
    fn reseal(&self, number: u32, sealed: &Sealed) -> Result<Sealed, SealError> {
        let material = open_version(self.seals, self.snapshot.state, self.name, number, sealed)?;
        seal_version(self.seals, self.cluster.state, self.name, number, &material)
    }

    /// Converts an hour from the snapshot's cluster clock to this cluster's clock. The conversion
    /// adds an hour, because the hours of the two clocks don't begin at the same time, and nothing
    /// may expire sooner.
    fn to_cluster_hour(&self, hour: u64) -> u64 {
        let hours_left = hour.saturating_sub(self.snapshot.state.hours());
        self.cluster
            .state
            .hours()
            .saturating_add(hours_left)
            .saturating_add(1)
    }

    fn to_cluster_stage(&self, stage: VersionStage) -> VersionStage {
        match stage {
            VersionStage::Removed { until } => VersionStage::Removed {
                until: self.to_cluster_hour(until),
            },
            VersionStage::Added
            | VersionStage::Used
            | VersionStage::Disabled
            | VersionStage::Erased => stage,
        }
    }
}
