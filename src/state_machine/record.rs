//! Records of the replicated state. Each is identified by a kind and a name.
//!
//! All records are persisted with [`crate::codec`]. Never move, remove or retype a field. A new
//! field needs a new codec version.

mod header;
mod id;
mod key;
mod key_kind;
mod policy;
mod sealed;

use keswick_base::clock::Timestamp;
use serde::{Deserialize, Serialize};

pub(crate) use self::header::Header;
pub use self::header::{KeyLocation, Migration, MigrationStep, RootKeyInfo};
pub use self::id::{RecordId, RecordKind};
pub use self::key::{KeyRecord, SealedVersion, VersionRecord, VersionStage};
pub use self::key_kind::KeyKind;
pub use self::policy::{AssignmentRecord, PolicyRecord};
pub use self::sealed::Sealed;
use crate::command::RequestId;
use crate::outcome::Outcome;

/// A SHA-256 digest.
pub type Digest32 = [u8; 32];

/// Serde representation of [`Timestamp`], which doesn't implement the serde traits itself.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Timestamp")]
pub(crate) struct StoredTimestamp {
    seconds: i64,
    nanos: u32,
}

/// A *claim*: an exclusive lock on a key name in the external keystore. Only its *holder*, the
/// request that has acquired it, may change that key. Another node can take the claim over and
/// release it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClaimRecord {
    /// ID of the request that first acquired this lock.
    pub request_id: RequestId,
    /// Current lock holder, identified by the request ID that acquired or last took over the lock.
    /// Only the node that sent that request may use the lock.
    pub holder: RequestId,
    /// The change that the lock holder intends to make.
    pub change: PendingKeyChange,
    /// When the lock was acquired, according to the proposer's clock.
    #[serde(with = "StoredTimestamp")]
    pub created_at: Timestamp,
}

/// The pending change for which a [`ClaimRecord`] locks a key name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PendingKeyChange {
    /// Store this encrypted value, unless the key exists.
    Create(Sealed),
    /// Delete the key.
    Delete,
    /// Copy the key to the destination keystore of a migration.
    Copy,
}

impl ClaimRecord {
    /// Returns the encrypted value of the key being created, or `None` for any other change.
    pub fn sealed(&self) -> Option<&Sealed> {
        match &self.change {
            PendingKeyChange::Create(sealed) => Some(sealed),
            PendingKeyChange::Delete | PendingKeyChange::Copy => None,
        }
    }
}

/// The stored outcome of a request. It keeps a late duplicate from being applied again.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct StoredRequestOutcome {
    /// Sequence number. Outcomes with lower numbers are dropped first.
    pub(crate) sequence: u64,
    pub(crate) outcome: Outcome,
}

impl StoredRequestOutcome {
    pub(crate) fn is_rejection(&self) -> bool {
        matches!(self.outcome, Outcome::Rejected(_))
    }

    /// Returns the record name under which a request's outcome is stored.
    pub(crate) fn name(request_id: RequestId) -> String {
        format!("{request_id:032x}")
    }
}
