//! Finds out which policy each identity has. The API needs one request per identity for that.

use keswick_client::{Client, ClientError};
use keswick_wire::error::IDENTITY_NOT_FOUND;
use keswick_wire::identity::IdentityDescription;
use serde::Serialize;

use keswick_client::concurrent_reads::ConcurrentReads;

/// An identity with its policy.
#[derive(Serialize)]
pub struct Assignment {
    /// Hash of the public key.
    pub identity: String,
    /// What the server knows about the identity.
    #[serde(flatten)]
    pub description: IdentityDescription,
}

/// Describes the `identities`, sorted by policy. Omits those that were removed after they were
/// listed.
pub async fn describe(
    client: &Client,
    identities: &[String],
) -> Result<Vec<Assignment>, ClientError> {
    let mut assignments = Vec::with_capacity(identities.len());
    let describe = async |identity| client.describe_identity(identity).await;
    let receive = async |identity: &str, response: Result<_, ClientError>| {
        match response {
            Err(error) if error.is_api(404, IDENTITY_NOT_FOUND) => {}
            response => assignments.push(Assignment {
                identity: identity.to_owned(),
                description: response?,
            }),
        }
        Ok::<_, ClientError>(())
    };
    ConcurrentReads::new(client, "Reading the identities")
        .for_each(identities, describe, receive)
        .await?;

    assignments.sort_by(|a, b| {
        (&a.description.policy, &a.identity).cmp(&(&b.description.policy, &b.identity))
    });
    Ok(assignments)
}

/// Returns the identities that have the `policy`.
pub async fn with_policy(client: &Client, policy: &str) -> Result<Vec<String>, ClientError> {
    let names = client.list_identities_for(policy).await?;
    select_with_policy(client, &names, policy).await
}

/// Describes each of the identities `names`, and returns those that have the `policy`.
pub async fn select_with_policy(
    client: &Client,
    names: &[String],
    policy: &str,
) -> Result<Vec<String>, ClientError> {
    let entries = describe(client, names).await?;
    let assigned = entries
        .into_iter()
        .filter(|entry| entry.description.policy == policy);
    Ok(assigned.map(|entry| entry.identity).collect())
}
