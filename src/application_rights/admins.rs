//! Finds named admins, and the access that they have given to
//! others.
//!
//! The [configured admin](keswick_access::authz::policy_set::PolicySet) can add named admins to a
//! cluster, each of which has its own API key and no policy.

use keswick_client::{Client, ClientError};
use serde::Serialize;

use super::{assignments, policies};

/// Returns the identity of the named admin `name`, or `None` if there is no such admin, or if the
/// user may not list admins.
pub async fn identity_of(client: &Client, name: &str) -> Result<Option<String>, ClientError> {
    match client.roles_and_admins(name).await {
        Ok(mut list) => Ok(list.admins.remove(name)),
        // The user is no admin, and thus can't grant or revoke one. Let the command treat `name` as
        // the name of a policy.
        Err(ClientError::Api { status: 403, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The access that an admin has given to others, in the form of the JSON output.
#[derive(Serialize)]
pub struct Grants {
    /// Names of the policies that the admin was the last to write.
    pub policies: Vec<String>,
    /// Identities to which the admin was the last to assign a policy.
    pub identities: Vec<assignments::Assignment>,
}

impl Grants {
    /// Lists the grants of the admin with the identity `admin`.
    pub async fn made_by(admin: &str, client: &Client) -> Result<Self, ClientError> {
        let mut policies = policies::all(client).await?;
        policies.retain(|policy| policy.created_by == admin);

        let mut identities =
            assignments::describe(client, &client.list_identities("*").await?).await?;
        identities.retain(|identity| identity.description.created_by == admin);
        Ok(Self {
            policies: policies.into_iter().map(|policy| policy.name).collect(),
            identities,
        })
    }
}

/// Returns a note on how to find everything that the removed admin `name` has granted.
pub fn note_on_remaining_grants(name: &str) -> String {
    format!(
        "what the admin has granted stays valid. Policies and identities name only who has \
         written or assigned them last, so a list of these grants may be incomplete; see \
         'kes audit search --client {name}'"
    )
}
