//! Encryption of the cluster's stored data. Key material never reaches a disk, a log or the network
//! unencrypted.

mod join_secret;
pub mod key_share;
mod key_text;
pub mod node_key;
mod root_key;
mod sealer;
mod share_relay;
mod snapshot_format;
#[cfg(test)]
mod tests;
mod wrapped_root_key;

pub use join_secret::JoinSecret;
pub use key_share::{KeyShare, KeyShareError, ShareSetMetadata};
#[cfg(test)]
pub use key_text::KeyTextError;
pub use root_key::{Keyring, RootKey, RootKeyError, RootKeyId};
pub use sealer::{OpenError, SEAL_RANDOM_BYTES, Sealer, TooLarge};
pub use share_relay::ShareTransportKey;
pub use snapshot_format::{
    SNAPSHOT_HEAD_BYTES, SNAPSHOT_RANDOM_BYTES, SnapshotFormatError, SnapshotHeader,
};
pub use wrapped_root_key::{WRAPPED_KEY_PREFIX, WrappedRootKey};

use serde::{Deserialize, Serialize};

/// The *epoch* of a root key: its sequence number within its cluster, starting at 1. Each rotation
/// of the root key starts the next epoch.
pub type Epoch = u32;

/// Epoch of the root key that a cluster is created with.
pub const FIRST_EPOCH: Epoch = 1;

/// Random ID that a cluster gets when it is created. Not secret.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub [u8; 16]);

impl std::fmt::Display for ClusterId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl std::fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ClusterId({self})")
    }
}

/// Size overhead of an encrypted record: version, epoch, salt, nonce and tag.
const OVERHEAD: usize = 1 + 4 + 16 + 12 + 16;

/// Returns the epoch of the root key that encrypted a record, or `None` if the record is malformed.
pub fn epoch_of(sealed: &[u8]) -> Option<Epoch> {
    if sealed.len() < OVERHEAD {
        return None;
    }
    // The record starts with the format version 1 and the epoch.
    match sealed.split_first_chunk::<5>()?.0 {
        [1, epoch @ ..] => Some(u32::from_be_bytes(*epoch)),
        _ => None,
    }
}
