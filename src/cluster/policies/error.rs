//! The errors of changes to policies and assignments.

use keswick_base::identity::Identity;
use keswick_raft::{ClusterError, ProposeError};
use keswick_state_machine::Rejection;
use keswick_wire::message_texts::POLICY_IN_USE;

use super::AssignedIdentities;

/// An error while changing a policy or an assignment. Nothing was changed, unless the Raft
/// proposal's outcome is unknown.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PolicyChangeError {
    /// There is no such policy.
    #[error("policy does not exist")]
    PolicyNotFound,
    /// The identity has no policy assigned.
    #[error("identity does not exist")]
    IdentityNotFound,
    /// The identity is empty (unknown), so it can't be assigned a policy.
    #[error("identity is unknown")]
    UnknownIdentity,
    /// A client tried to assign a policy to its own identity.
    #[error("identity cannot assign policy to itself")]
    SelfAssignment,
    /// The admin can't be assigned a policy, because it needs none.
    #[error("cannot assign policy to system admin")]
    AssignAdmin,
    /// The admin can't be deleted, because it is defined in the configuration file.
    #[error("cannot delete system admin")]
    DeleteAdmin,
    /// The policy is defined in the configuration file.
    #[error("policy '{0}' is defined in the configuration file and can be changed only there")]
    ConfiguredPolicy(String),
    /// The assignment is defined in the configuration file.
    #[error("identity '{0}' is assigned in the configuration file and can be changed only there")]
    ConfiguredIdentity(Identity),
    /// The configuration file overrides a policy or an assignment that the cluster stores.
    #[error(
        "{0}. The cluster also stores an entry of this name, which applies once the file has none; \
         repeat this command then"
    )]
    Overridden(Box<Self>),
    /// Only admins may revoke a named admin.
    #[error("only an admin can revoke an admin")]
    RevokeAdmin,
    /// Only admins may give access to KV secrets.
    #[error("only an admin can write or assign a policy that allows KV secrets")]
    GrantSecrets,
    /// The name or the identity of a new admin has other rights.
    #[error(
        "the name or the API key belongs to an application or to an existing admin; choose another \
         name, or run 'kes access revoke' first"
    )]
    AdminConflict,
    /// The policy is still assigned, and the request was to delete it only if unused.
    #[error("policy '{policy}' {} {assignees}", POLICY_IN_USE)]
    InUse {
        /// Name of the policy.
        policy: String,
        /// Identities that the policy is assigned to.
        assignees: AssignedIdentities,
    },
    /// The rules exceed the size limit of the cluster.
    #[error("policy is too large")]
    TooLarge,
    /// The cluster has reached its limit of policies or identities.
    #[error("limit of policies or identities reached")]
    TooMany,
    /// A member has no memory for another policy or identity.
    #[error("{0}")]
    ClusterFull(String),
    /// The cluster rejected the change, or did not commit it in time.
    #[error(transparent)]
    Propose(ProposeError),
}

impl PolicyChangeError {
    /// Wraps an error about an entry of the configuration file in [`Self::Overridden`], if the
    /// cluster stores an entry of the same name (`is_stored`).
    pub(super) fn overriding(self, is_stored: bool) -> Self {
        if is_stored {
            Self::Overridden(Box::new(self))
        } else {
            self
        }
    }
}

impl From<ProposeError> for PolicyChangeError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Rejected(Rejection::PolicyNotFound) => Self::PolicyNotFound,
            ProposeError::Rejected(Rejection::TooLarge) => Self::TooLarge,
            // Of all changes to policies and identities, only adding an admin is rejected with
            // `Exists`.
            ProposeError::Rejected(Rejection::Exists) => Self::AdminConflict,
            ProposeError::Rejected(Rejection::TooMany) => Self::TooMany,
            ProposeError::Rejected(Rejection::RestoreInProgress) => {
                Self::Propose(ClusterError::Restoring.into())
            }
            // No cluster exists yet, so this node is not a member of one.
            ProposeError::Rejected(Rejection::NotBootstrapped) => {
                Self::Propose(ClusterError::NotMember.into())
            }
            error => Self::Propose(error),
        }
    }
}

/// Replaces a generic `NotFound` rejection with the more specific error `not_found`.
pub(super) fn replace_not_found(
    error: PolicyChangeError,
    not_found: PolicyChangeError,
) -> PolicyChangeError {
    match error {
        PolicyChangeError::Propose(ProposeError::Rejected(Rejection::NotFound)) => not_found,
        error => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_map_to_distinct_errors() {
        let message =
            |rejection| PolicyChangeError::from(ProposeError::Rejected(rejection)).to_string();
        assert_eq!(message(Rejection::PolicyNotFound), "policy does not exist");
        assert_eq!(message(Rejection::TooLarge), "policy is too large");
        assert_eq!(
            message(Rejection::RestoreInProgress),
            "a snapshot is being restored"
        );
        let not_found = PolicyChangeError::from(ProposeError::Rejected(Rejection::NotFound));
        let error = replace_not_found(not_found, PolicyChangeError::IdentityNotFound);
        assert_eq!(error.to_string(), "identity does not exist");
    }
}
