//! The header: the one record with cluster-wide metadata, such as the root keys and the location of
//! the keys.
//!
//! These types are persisted: never move, remove or retype a field or a variant.

use keswick_crypto::at_rest::{ClusterId, Epoch};
use serde::{Deserialize, Serialize};

use crate::codec::{self, CodecError};
use crate::command::{RequestId, RestoreId};
use crate::level::Level;

/// Singleton record with the cluster-wide metadata.
///
/// The fields with `#[serde(skip)]` are stored too. They were added after the first release, so
/// [`Self::encode`] appends them to the other fields, and only if they are needed. Older releases
/// can thus read a header that doesn't use them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Header {
    /// ID of the cluster, or `None` until it is bootstrapped.
    pub(crate) cluster_id: Option<ClusterId>,
    /// Root keys in use, with consecutive ascending epochs. The last one is current.
    pub(crate) roots: Vec<RootKeyInfo>,
    /// Counts the events that invalidate cached keys: deletions (including those in an external
    /// keystore), restores and migration steps.
    pub(crate) delete_epoch: u64,
    /// Number of request outcomes stored so far for detecting duplicate requests, including those
    /// since dropped.
    pub(crate) answers: u64,
    /// ID of the restore in progress.
    pub(crate) restoring: Option<RestoreId>,
    /// ID of the last successful restore.
    pub(crate) restored: Option<RestoreId>,
    /// Location of the keys.
    pub(crate) place: KeyLocation,
    /// The feature level of the cluster.
    #[serde(skip)]
    pub(crate) level: Level,
    /// IDs of the nodes that are permanently excluded from the cluster.
    #[serde(skip)]
    pub(crate) excluded: Vec<u64>,
    /// The [cluster clock](crate::State::hours). Schedules and retention periods are measured with
    /// it.
    #[serde(skip)]
    pub(crate) hours: u64,
    /// Number of erasures requested so far. Whenever it increases, each node rewrites its files to
    /// wipe the remains of deleted keys and versions from its disk.
    #[serde(skip)]
    pub(crate) purges: u64,
    /// Hours until the scheduled erasure increases `purges`, or 0 if no erasure is scheduled.
    #[serde(skip)]
    pub(crate) hours_until_erasure: u8,
    /// Text stored by [`Op::Note`](crate::Op::Note).
    #[cfg(debug_assertions)]
    #[serde(skip)]
    pub(crate) note: String,
}

/// Header encoding version that appends the feature level and the excluded nodes.
const LEVEL_VERSION: u8 = 2;

/// Header encoding version that also appends the cluster clock and the purge counter.
const HOURS_VERSION: u8 = 3;

/// Header encoding version that also appends the hours until the scheduled erasure.
const ERASURE_VERSION: u8 = 4;

/// Header encoding version that also appends the test-only note.
#[cfg(debug_assertions)]
const NOTE_VERSION: u8 = 5;

/// Fields that [`HOURS_VERSION`] appends: feature level, excluded nodes, cluster clock and purge
/// counter.
type HeaderExtension = (Level, Vec<u64>, u64, u64);

impl Header {
    /// Encodes the header in the oldest format that can represent it.
    pub(crate) fn encode(&self) -> Result<Vec<u8>, CodecError> {
        let extension = || (self.level, &self.excluded, self.hours, self.purges);
        let erasure = self.hours_until_erasure;
        #[cfg(debug_assertions)]
        if !self.note.is_empty() {
            return codec::encode_as(NOTE_VERSION, &(self, extension(), erasure, &self.note));
        }
        if erasure > 0 {
            return codec::encode_as(ERASURE_VERSION, &(self, extension(), erasure));
        }
        if self.hours > 0 || self.purges > 0 {
            return codec::encode_as(HOURS_VERSION, &(self, extension()));
        }
        // `excluded` needs no check of its own, because nodes can only be excluded from level 1 on.
        if self.level > 0 {
            return codec::encode_as(LEVEL_VERSION, &(self, self.level, &self.excluded));
        }
        codec::encode(self)
    }

    /// Decodes the output of [`Self::encode`].
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        match codec::version(bytes)? {
            LEVEL_VERSION => {
                let (header, level, excluded): (Self, _, _) =
                    codec::decode_as(LEVEL_VERSION, bytes)?;
                Ok(Self {
                    level,
                    excluded,
                    ..header
                })
            }
            HOURS_VERSION => {
                let (header, extension): (Self, HeaderExtension) =
                    codec::decode_as(HOURS_VERSION, bytes)?;
                Ok(header.with_extension(extension))
            }
            ERASURE_VERSION => {
                let (header, extension, hours_until_erasure): (Self, HeaderExtension, _) =
                    codec::decode_as(ERASURE_VERSION, bytes)?;
                Ok(Self {
                    hours_until_erasure,
                    ..header.with_extension(extension)
                })
            }
            #[cfg(debug_assertions)]
            NOTE_VERSION => {
                let (header, extension, hours_until_erasure, note): (Self, HeaderExtension, _, _) =
                    codec::decode_as(NOTE_VERSION, bytes)?;
                Ok(Self {
                    hours_until_erasure,
                    note,
                    ..header.with_extension(extension)
                })
            }
            // The first format has no appended fields. `codec::decode` rejects unknown versions.
            _ => codec::decode(bytes),
        }
    }

    fn with_extension(self, (level, excluded, hours, purges): HeaderExtension) -> Self {
        Self {
            level,
            excluded,
            hours,
            purges,
            ..self
        }
    }
}

/// Public information about one root key of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RootKeyInfo {
    /// Sequence number of the root key, starting at 1.
    pub epoch: Epoch,
    /// ID of the root key. See [`keswick_crypto::at_rest::RootKeyId`].
    pub key_id: [u8; 8],
    /// Check value that only a holder of the root key can compute. See
    /// [`keswick_crypto::at_rest::Sealer::check_value`].
    pub check: [u8; 32],
}

/// Where the cluster's keys are stored. Older data has a `bool` here, so the first two variants are
/// encoded like `false` and `true`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum KeyLocation {
    /// In the cluster.
    #[default]
    InCluster,
    /// In an external keystore.
    Elsewhere,
    /// Being migrated between the cluster and an external keystore.
    Migrating(Migration),
}

/// A *migration*, which moves all keys from a *source keystore* to a target. Here, one of the two
/// is the cluster, and the other is an external keystore. Until the migration ends, the source
/// keystore has all keys and is authoritative. It ends with a *cut-over*, which switches to the
/// target, or with a *roll-back*, which leaves the keys where they were.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Migration {
    /// Request ID of the proposal that started the migration.
    pub id: RequestId,
    /// Whether keys move into the cluster, rather than out to the external keystore.
    pub into_cluster: bool,
    /// Current phase of the migration.
    pub step: MigrationStep,
}

/// Phase of a migration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MigrationStep {
    /// Waiting for earlier [claims](crate::ClaimRecord) to be released. New claims are rejected.
    Starting,
    /// Keys are being copied. Creations and deletions apply to both keystores.
    Copying,
    /// Both keystores have the same keys, except for names that are currently claimed (locked).
    Complete,
    /// Waiting for all claims to be released before switching to the new keystore. New claims are
    /// rejected.
    CuttingOver,
    /// Waiting for all claims to be released before abandoning the new keystore. New claims are
    /// rejected.
    RollingBack,
}

impl MigrationStep {
    /// Returns whether new claims are rejected in this phase.
    pub fn is_draining(self) -> bool {
        matches!(self, Self::Starting | Self::CuttingOver | Self::RollingBack)
    }
}
