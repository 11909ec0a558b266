//! Remembers the former policies of revoked identities, so that audit records can name them.

use std::sync::Arc;

use keswick_base::identity::Identity;
use keswick_wire::audit_search::policy_of_revoked;
use rpds::HashTrieMapSync;

/// Maximum number of identities that are remembered.
const IDENTITIES_MAX: usize = 10_000;

/// The identities that have lost their policy since this server started. They have no rights.
#[derive(Clone, Debug, Default)]
pub(super) struct RevokedIdentities(HashTrieMapSync<Identity, Arc<str>>);

impl RevokedIdentities {
    /// Records that `identity` has lost `policy`. If the list is full, drops an arbitrary entry.
    pub(super) fn insert(&mut self, identity: &Identity, policy: &str) {
        if self.0.size() >= IDENTITIES_MAX {
            let dropped = self
                .0
                .keys()
                .next()
                .cloned()
                .unwrap_or_else(|| identity.clone());
            self.0.remove_mut(&dropped);
        }
        self.0
            .insert_mut(identity.clone(), policy_of_revoked(policy).into());
    }

    /// Returns the value of `policy` for the records of `identity`, or `None` if it is not listed.
    pub(super) fn policy_in_records(&self, identity: &Identity) -> Option<&Arc<str>> {
        self.0.get(identity)
    }
}
