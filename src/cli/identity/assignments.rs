//! Finds out which policy each identity has. The API needs one request per identity for that.

use keswick_base::text::printable::escape_for_display;
use keswick_client::{Client, ClientError};
use keswick_deployment::concurrent_reads::ConcurrentReads;
use keswick_wire::error::IDENTITY_NOT_FOUND;
use keswick_wire::identity::IdentityDescription;
use serde::Serialize;

use crate::terminal::output::{Output, Style};

/// An identity with its policy.
#[derive(Serialize)]
pub(crate) struct Assignment {
    pub(crate) identity: String,
    #[serde(flatten)]
    pub(crate) description: IdentityDescription,
}

/// Describes the `identities`, sorted by policy. Omits those that were removed after they were
/// listed.
pub(crate) async fn describe(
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

/// Formats a table of identities and their policies.
pub(super) fn table(output: &Output, assignments: &[Assignment]) -> String {
    const HEADER: [&str; 2] = ["Identity", "Policy"];

    let rows = assignments
        .iter()
        .map(|assignment| {
            let policy = match assignment.description.policy.as_str() {
                "" if assignment.description.admin => "(admin)",
                policy => policy,
            };
            [assignment.identity.as_str(), policy].map(|cell| escape_for_display(cell).into_owned())
        })
        .collect::<Vec<_>>();

    let line = |[identity, policy]: [&str; 2]| format!("{identity:<64}  {policy}");
    let mut table = output.paint(Style::UNDERLINE, &line(HEADER)) + "\n";
    table.extend(
        rows.iter()
            .map(|[identity, policy]| line([identity, policy]) + "\n"),
    );
    // If the table is too wide for the terminal, print each row as a record instead.
    output.fit_table(table, HEADER, &rows)
}

/// Returns the identities that have the `policy`.
pub(crate) async fn with_policy(client: &Client, policy: &str) -> Result<Vec<String>, ClientError> {
    let names = client.list_identities_for(policy).await?;
    select_with_policy(client, &names, policy).await
}

/// Describes each of the identities `names`, and returns those that have the `policy`.
pub(crate) async fn select_with_policy(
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
