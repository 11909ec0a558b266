//! Reads the rules of all policies. The API needs one request per policy for that.

use std::time::Duration;

use keswick_access::authz::policy::Policy;
use keswick_client::{Client, ClientError};
use keswick_wire::error::POLICY_NOT_FOUND;
use keswick_wire::policy::PolicyResponse;
use keswick_wire::routes;
use tokio::time::timeout;

use keswick_client::concurrent_reads::ConcurrentReads;
use keswick_client::rights::Rights;
use keswick_client::unchecked::Unchecked;

/// Time after which a check continues with the policies that it has read so far.
pub const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The policies that a command could read.
#[derive(Default)]
pub struct Policies {
    /// The policies, sorted by name.
    pub found: Vec<PolicyResponse>,
    /// Why policies may be missing, or `None` if all were read.
    pub gap: Option<Unchecked>,
    /// Rights of the user. They allow nothing if they could not be queried.
    pub rights: Rights,
}

impl Policies {
    /// Reads the policies that the user may read, for at most `limit`.
    pub async fn within(client: &Client, limit: Duration) -> Self {
        let mut policies = Self::default();
        match timeout(limit, policies.add_readable(client)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => policies.gap = Some(error),
            Err(_elapsed) => policies.gap = Some(Unchecked::timed_out(limit)),
        }
        policies
    }

    /// Reads those of the policies `names` that the user may read.
    pub async fn named(client: &Client, names: Vec<String>) -> Result<Self, ClientError> {
        let mut policies = Self {
            rights: Rights::of(client).await?,
            ..Self::default()
        };
        policies.add_named(client, names).await?;
        Ok(policies)
    }

    /// Queries the user's `rights`, lists all policies, and reads those that the user may read.
    async fn add_readable(&mut self, client: &Client) -> Result<(), Unchecked> {
        self.rights = Rights::of(client).await?;
        self.rights.require(routes::POLICY_LIST, "*")?;

        let names = client.list_policies("*").await?;
        Ok(self.add_named(client, names).await?)
    }

    /// Adds those of the policies `names` that the user may read to `found`, and sets `gap` if the
    /// user may not read all of them. `rights` must have been queried before.
    async fn add_named(
        &mut self,
        client: &Client,
        mut names: Vec<String>,
    ) -> Result<(), ClientError> {
        let check_right = |name: &String| self.rights.require(routes::POLICY_READ, name);
        self.gap = names.iter().find_map(|name| check_right(name).err());
        names.retain(|name| check_right(name).is_ok());

        read_into(client, &names, &mut self.found).await
    }
}

/// Reads all policies. Fails if the user may not read one of them.
pub async fn all(client: &Client) -> Result<Vec<PolicyResponse>, ClientError> {
    let mut policies = Vec::new();
    read_into(client, &client.list_policies("*").await?, &mut policies).await?;
    Ok(policies)
}

/// Returns the rules of `policy` as the server applies them. If its rules for KV secrets are marked
/// as inactive, they grant nothing.
pub fn rules_of(policy: &PolicyResponse) -> Policy {
    let rules = Policy::new(policy.allow.0.clone(), policy.deny.0.clone());
    if policy.kv_rules_inactive {
        rules.with_inactive_secret_rules()
    } else {
        rules
    }
}

/// Appends the policies `names` to `policies`, which keeps them if this call is cancelled.
async fn read_into(
    client: &Client,
    names: &[String],
    policies: &mut Vec<PolicyResponse>,
) -> Result<(), ClientError> {
    let receive = async |_, response: Result<_, ClientError>| {
        match response {
            // The policy was deleted after it was listed.
            Err(error) if error.is_api(404, POLICY_NOT_FOUND) => {}
            response => policies.push(response?),
        }
        Ok(())
    };
    ConcurrentReads::new(client, "Reading the policies")
        .for_each(names, async |name| client.get_policy(name).await, receive)
        .await
}
