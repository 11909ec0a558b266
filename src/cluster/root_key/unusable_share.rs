//! Explains to the holder of a key share why this node has rejected it.

use keswick_crypto::at_rest::RootKeyId;

/// Reason why this node can't use a key share.
#[derive(thiserror::Error, Clone, PartialEq, Eq, Debug)]
pub enum UnusableShare {
    /// The share belongs to a root key for which this node has no shares configured.
    #[error(
        "the key share belongs to root key {0}, and this node has no shares of that key \
         configured{1}"
    )]
    OtherKey(RootKeyId, MissingRootKeys),
    /// The share is forged, or dates from before the root key was split again.
    #[error("key share {number} is not one of the current shares of root key {root_key}")]
    Unknown {
        /// Root key that the share claims to belong to.
        root_key: RootKeyId,
        /// Number of the share.
        number: u8,
    },
}

/// IDs of the root keys for which a node needs shares. Its `Display` output is appended to an error
/// message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MissingRootKeys(pub(super) Vec<RootKeyId>);

impl std::fmt::Display for MissingRootKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ids: Vec<_> = self.0.iter().map(ToString::to_string).collect();
        if ids.is_empty() {
            f.write_str(
                "; put the line from 'root-key split' into `cluster.root_key`, and reload the node \
                 first",
            )
        } else {
            write!(f, "; it needs shares of root key {}", ids.join(" or "))
        }
    }
}
