//! Outcomes of [proposals](crate::Proposal). A rejection is a normal outcome, because applying a
//! command never fails.

use serde::{Deserialize, Serialize};

/// Outcomes of a command, one per proposal, in order. Empty for Raft log entries that are not
/// commands.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Reply(pub Vec<Outcome>);

/// Outcome of one proposal. Sent between nodes with [`crate::codec`], so new variants go at the
/// end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// The cluster is bootstrapped with the proposal's cluster ID and root key.
    Bootstrapped,
    /// The key was created by this request.
    Created,
    /// The item existed and was deleted.
    Deleted,
    /// The requested change is in effect.
    Done,
    /// The key name is claimed (locked) for a change in the external keystore, either by this
    /// proposal or by an earlier one.
    Claimed {
        /// Whether this proposal holds the lock on the key name.
        own: bool,
    },
    /// The proposal was rejected and changed nothing.
    Rejected(Rejection),
}

impl Outcome {
    /// Checks that none of the `outcomes` is a rejection.
    ///
    /// # Errors
    ///
    /// The first [`Rejection`] among them.
    pub fn first_rejection(outcomes: &[Self]) -> Result<(), Rejection> {
        outcomes.iter().try_for_each(|outcome| match outcome {
            Self::Rejected(rejection) => Err(*rejection),
            _ => Ok(()),
        })
    }
}

/// Reason for rejecting a proposal.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    /// Another request has created a key with this name.
    #[error("key already exists")]
    Exists,
    /// The key, version, policy, identity or claim doesn't exist.
    #[error("key, policy, identity or claim not found")]
    NotFound,
    /// The policy to assign does not exist.
    #[error("the policy does not exist")]
    PolicyNotFound,
    /// The cluster was already bootstrapped with different parameters.
    #[error("cluster is already bootstrapped")]
    AlreadyBootstrapped,
    /// The cluster is not bootstrapped yet.
    #[error("cluster is not bootstrapped yet")]
    NotBootstrapped,
    /// The [epoch](keswick_crypto::at_rest::Epoch) of the root key is not valid for this operation.
    /// Encrypt the record again with the current root key.
    #[error("the root key is not in use")]
    WrongEpoch,
    /// The record or [claim](crate::ClaimRecord) is no longer in the state that the proposal
    /// expects.
    #[error("record was modified concurrently; retry")]
    Changed,
    /// Some record is still encrypted with an older root key.
    #[error("records are still encrypted with older root keys")]
    RecordsOfOlderEpoch,
    /// A snapshot file is being restored, which blocks all other changes.
    #[error("a snapshot is being restored")]
    RestoreInProgress,
    /// No restore with this ID is in progress.
    #[error("no restore with this id is in progress")]
    NotRestoring,
    /// A snapshot file can only be restored into an empty cluster.
    #[error("the cluster is not empty")]
    NotEmpty,
    /// The limit for this kind of item is reached.
    #[error("limit of keys, policies, identities or root keys reached")]
    TooMany,
    /// The restored records don't match the snapshot file.
    #[error("the restored records differ from the snapshot")]
    DigestMismatch,
    /// The name is not valid for a key, policy or identity.
    #[error("the name is not valid")]
    InvalidName,
    /// The record is malformed, such as a key without versions or with versions out of order.
    #[error("the record is not valid")]
    InvalidRecord,
    /// The record exceeds the size limit.
    #[error("the record is too large")]
    TooLarge,
    /// The operation is not allowed while the keys are in their current location (cluster, external
    /// keystore, or mid-migration).
    #[error("keys are stored elsewhere or are being migrated")]
    OtherPlace,
    /// A migration is starting or ending. Retry shortly.
    #[error("key migration is starting or finishing; retry")]
    Paused,
    /// The operation needs a higher [feature level](crate::Level) than the cluster has. Exists
    /// since level 1.
    #[error("the feature level of the cluster is too low for this change")]
    LevelTooLow,
    /// A key needs more than the one value that an external keystore holds per key, usually because
    /// it has several versions. Exists since level 2.
    #[error("keys that have been rotated cannot be moved to an external keystore")]
    Rotated,
    /// The version can't be disabled because it encrypts new data. Exists since level 2.
    #[error("this version encrypts new data; rotate the key first")]
    Encrypts,
    /// The version must be disabled first, which shows that no client still needs it. Exists since
    /// level 2.
    #[error("the version is not disabled")]
    NotDisabled,
    /// The version is not removed, so it can't be restored or erased. Exists since level 2.
    #[error("the version is not removed")]
    NotRemoved,
    /// The [removed key](crate::RemovedKeyRecord) can't be restored under another name, because
    /// other keys were added to it. Exists since level 2.
    #[error(
        "the deleted key includes others, and can be restored under another name only from feature \
         level 3 on"
    )]
    HasAddedKeys,
    /// The key is protected against deletion. Exists since level 3.
    #[error(
        "deletion is not allowed for this key; allow it with 'kes key edit --deletion-allowed true \
         NAME'"
    )]
    Protected,
    /// The attributes exceed a limit of the key or of the cluster. Exists since level 3.
    #[error(
        "a key can have 50 tags, 50 aliases and 15 KiB of tags, aliases and description, and all \
         keys 64 MiB"
    )]
    TooManyAttributes,
    /// The key is [essential](crate::EssentialMark). It therefore can't be removed or migrated,
    /// lose a version, or change its HMAC key. Exists since level 4.
    #[error(
        "an essential key keeps its versions and its HMACs, and cannot be removed or migrated; \
         first run 'kes cluster essential-key rm NAME'"
    )]
    Essential,
    /// The members of one site have taken over from a lost site, and the operation could conflict
    /// with keys of the lost site that have yet to be merged. Exists since level 4.
    #[error(
        "a site has taken over and may lack the newest keys; merge the keys of the other site, \
         then run 'kes cluster site end-takeover'"
    )]
    AwaitsMerge,
}
