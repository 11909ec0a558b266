//! Finds out which requests the user's policy allows.
//!
//! Some commands send optional requests, for example to print a warning. They check the user's
//! rights first and skip a request that would be denied, because denied requests cause alerts.

use crate::{Client, ClientError};
use keswick_access::authz::policy::Policy;
use keswick_wire::error::{IDENTITY_NOT_FOUND, POLICY_NOT_FOUND};
use keswick_wire::identity::IdentityDescription;
use keswick_wire::policy::PolicyResponse;
use keswick_wire::routes;

use crate::unchecked::Unchecked;

/// What the user of a command may request. The default allows nothing.
#[derive(Default)]
pub struct Rights {
    is_admin: bool,
    policy: Policy,
}

impl Rights {
    /// Queries the rights of the identity of `client`.
    pub async fn of(client: &Client) -> Result<Self, ClientError> {
        match client.describe_self().await {
            Ok(user) => Ok(Self {
                is_admin: user.admin,
                policy: Policy::new(user.allow.0, user.deny.0),
            }),
            Err(error) if error.is_api(404, IDENTITY_NOT_FOUND) => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    /// Checks that the user may request `route` for the key or policy `name`.
    pub fn require(&self, route: &str, name: &str) -> Result<(), Unchecked> {
        let path = [route, name].concat();
        if self.is_admin || self.policy.allows(&path) {
            Ok(())
        } else {
            Err(Unchecked::Unavailable(format!(
                "your identity lacks the right '{path}'"
            )))
        }
    }
}

/// Returns the policy `name`, or `None` if it doesn't exist.
pub async fn existing_policy(
    client: &Client,
    name: &str,
) -> Result<Option<PolicyResponse>, Unchecked> {
    Rights::of(client)
        .await?
        .require(routes::POLICY_READ, name)?;
    match client.get_policy(name).await {
        Err(error) if error.is_api(404, POLICY_NOT_FOUND) => Ok(None),
        policy => Ok(Some(policy?)),
    }
}

/// Describes `identity`. Returns `None` if it has no access.
pub async fn existing_identity(
    client: &Client,
    identity: &str,
) -> Result<Option<IdentityDescription>, Unchecked> {
    Rights::of(client)
        .await?
        .require(routes::IDENTITY_DESCRIBE, identity)?;
    match client.describe_identity(identity).await {
        Err(error) if error.is_api(404, IDENTITY_NOT_FOUND) => Ok(None),
        description => Ok(Some(description?)),
    }
}
