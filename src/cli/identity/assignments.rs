//! Finds out which policy each identity has. The API needs one request per identity for that.

use futures_util::{StreamExt as _, stream};
use keswick_base::text::printable::escape_for_display;
use keswick_client::{Client, ClientError};
use keswick_wire::error::IDENTITY_NOT_FOUND;
use keswick_wire::identity::IdentityDescription;
use serde::Serialize;

use crate::terminal::output::{Output, Style};
use crate::terminal::progress::with_progress;

/// Maximum number of requests in flight.
pub(crate) const CONCURRENT_REQUESTS: usize = 8;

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
    let describe_all = async {
        let requests = identities
            .iter()
            .map(async |identity| (identity, client.describe_identity(identity).await));
        let mut responses = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS);

        let mut all = Vec::with_capacity(identities.len());
        while let Some((identity, response)) = responses.next().await {
            match response {
                Ok(description) => all.push(Assignment {
                    identity: identity.clone(),
                    description,
                }),
                Err(error) if error.is_api(404, IDENTITY_NOT_FOUND) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(all)
    };

    let mut all = with_progress("Reading the identities", client, describe_all).await?;
    all.sort_by(|a, b| {
        (&a.description.policy, &a.identity).cmp(&(&b.description.policy, &b.identity))
    });
    Ok(all)
}

/// Formats a table of identities and their policies.
pub(super) fn table(output: &Output, assignments: &[Assignment]) -> String {
    let header = format!("{:<64}  Policy", "Identity");
    let rows = assignments.iter().map(
        |Assignment {
             identity,
             description,
         }| {
            let policy = if description.admin && description.policy.is_empty() {
                "(admin)"
            } else {
                &description.policy
            };
            format!(
                "{:<64}  {}\n",
                escape_for_display(identity),
                escape_for_display(policy)
            )
        },
    );

    format!(
        "{}\n{}",
        output.paint(Style::UNDERLINE, &header),
        String::from_iter(rows)
    )
}
