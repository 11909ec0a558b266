//! The identities that a policy is assigned to, for the messages about its deletion.

use std::fmt;

use keswick_base::identity::Identity;
use keswick_base::text::lists::first_names;
use keswick_state_machine::State;

/// Maximum number of identities listed in a message about a policy's assignees.
const ASSIGNEES_SHOWN: usize = 10;

/// The identities that a policy is assigned to. Displayed as a count, followed by the first few
/// identities.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AssignedIdentities(pub(super) Vec<String>);

impl AssignedIdentities {
    pub(super) fn of(policy: &str, state: &State) -> Self {
        Self(state.assignees(policy).map(str::to_owned).collect())
    }

    /// Describes what the deletion of the policy means for these identities, as the end of a
    /// sentence.
    pub fn effect_of_deletion(&self) -> String {
        let is_role =
            |identity: &String| Identity::from_user_input(identity).login_role().is_some();
        let (roles, identities): (Vec<_>, Vec<_>) = self.0.iter().cloned().partition(is_role);

        let identities_clause =
            (!identities.is_empty()).then(|| format!(", and unassigned from {}", Self(identities)));
        let roles_clause = (!roles.is_empty())
            .then(|| format!("; these login roles still name it: {}", roles.join(", ")));
        identities_clause.into_iter().chain(roles_clause).collect()
    }

    /// Returns whether the policy is unassigned.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Display for AssignedIdentities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = first_names(&self.0, ASSIGNEES_SHOWN);
        let noun = match self.0.len() {
            1 => "identity",
            _ => "identities",
        };
        write!(f, "{} {noun}: {shown}", self.0.len())
    }
}
