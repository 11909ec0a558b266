//! `kes cluster migrate`, which starts or ends a migration of the cluster's keys.

use keswick_client::Client;
use serde_json::json;

use crate::failure::{Failure, NO_PREFIX, OrFailure as _};
use crate::terminal::output::{print_labeled_error, report_change};
use crate::terminal::progress::with_progress;

/// Sends the action `step`, and reports the keys and entries that the response names.
pub(super) async fn run(client: &Client, step: &str, json: bool) -> Result<(), Failure> {
    let report = with_progress("Migrating", client.migrate(step))
        .await
        .or_failure(NO_PREFIX)?;
    if !report.is_empty() {
        print_labeled_error("WARNING:", &report.to_string());
    }

    let state = match step {
        "into-cluster" | "to-keystore" => "started",
        "cut-over" | "force-cut-over" => "completed",
        _ => "rolled back",
    };
    let mut result = json!(report);
    result["migration"] = state.into();
    report_change(json, &format!("The migration was {state}"), &result)
}
