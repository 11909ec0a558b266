//! Reports how many key shares a node has, and what else blocks its start.

use keswick_crypto::at_rest::RootKeyId;

/// Progress in collecting the shares for one root key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnsealProgress {
    /// ID of the root key.
    pub root_key: RootKeyId,
    /// Number of distinct shares entered so far.
    pub shares: usize,
    /// Number of shares needed to reconstruct the key.
    pub required: usize,
    /// Whether the share just entered was a duplicate.
    pub is_repeated: bool,
}

impl UnsealProgress {
    /// Returns whether the node has the root key.
    pub(crate) fn is_reconstructed(&self) -> bool {
        self.shares >= self.required
    }
}

/// The node can't serve requests yet, because its startup is blocked.
#[derive(thiserror::Error, Clone, PartialEq, Eq, Debug)]
#[error("{}", sealed_message(missing, *waits_for))]
pub struct NodeSealed {
    /// The progress for each root key that needs key shares.
    pub(super) missing: Vec<UnsealProgress>,
    /// What else the node has waited for, if anything.
    pub(super) waits_for: Option<&'static str>,
}

impl NodeSealed {
    /// Returns the number of entered shares for each root key that still lacks some.
    pub fn entered_shares(&self) -> Vec<usize> {
        self.missing.iter().map(|key| key.shares).collect()
    }
}

fn sealed_message(missing: &[UnsealProgress], waits_for: Option<&str>) -> String {
    if missing.is_empty() {
        let reason = waits_for.map(|what| format!(": waiting for {what}"));
        return format!("server is starting{}", reason.unwrap_or_default());
    }

    let missing = missing
        .iter()
        .map(|key| {
            let id = key.root_key;
            let shares = key.shares;
            let required = key.required;
            format!("root key {id} has {shares} of {required} key shares")
        })
        .collect::<Vec<_>>()
        .join(", ");
    format!("server is sealed: {missing}; enter key shares with 'kes cluster unseal'")
}
