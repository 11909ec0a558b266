//! The records of a policy and of its assignment to an identity.
//!
//! These types are persisted: never move, remove or retype a field or a variant.

use keswick_base::clock::Timestamp;
use serde::{Deserialize, Serialize};

use super::StoredTimestamp;
use crate::level::{Level, SECRETS_LEVEL};

/// A stored policy, with the fields that the API exposes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PolicyRecord {
    /// Patterns of allowed requests.
    pub allow: Vec<String>,
    /// Patterns of denied requests. They take precedence over `allow`.
    pub deny: Vec<String>,
    /// When the policy was written, by the proposer's clock.
    #[serde(with = "StoredTimestamp")]
    pub created_at: Timestamp,
    /// Identity that wrote the policy, possibly with the prefix `kv:`. Read it with
    /// [`Self::author`].
    pub created_by: String,
}

/// Prefix of `created_by` in a policy whose rules for KV secrets are active.
///
/// This flag is stored in the text because the record can't get a new field. No identity starts
/// with the prefix, so a policy from a release without KV secrets never has the flag.
const GRANTS_SECRETS: &str = "kv:";

impl PolicyRecord {
    /// Returns this policy with active rules for KV secrets. Requires feature level 6.
    pub fn granting_secrets(self) -> Self {
        Self {
            created_by: format!("{GRANTS_SECRETS}{}", self.author()),
            ..self
        }
    }

    /// Returns whether the policy has active rules for KV secrets.
    pub fn grants_secrets(&self) -> bool {
        self.created_by.starts_with(GRANTS_SECRETS)
    }

    /// Returns the identity that wrote the policy.
    pub fn author(&self) -> &str {
        self.created_by.trim_start_matches(GRANTS_SECRETS)
    }

    /// Returns the feature level that a node needs for this policy. Only admins may grant access to
    /// KV secrets, but an older node would let other clients assign such a policy.
    pub(crate) fn level(&self) -> Level {
        if self.grants_secrets() {
            SECRETS_LEVEL
        } else {
            0
        }
    }
}

/// Assignment of a policy to an identity.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AssignmentRecord {
    /// Name of the assigned policy. The policy is guaranteed to exist.
    pub policy: String,
    /// When the policy was assigned, by the proposer's clock.
    #[serde(with = "StoredTimestamp")]
    pub created_at: Timestamp,
    /// Identity that made the assignment.
    pub created_by: String,
}
