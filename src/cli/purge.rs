//! Confirms and reports the purge of a key, a version or a KV secret.

use keswick_base::text::printable::escape_for_display;

use crate::failure::Failure;
use crate::terminal::output::{print_stderr, report_change};
use crate::terminal::question::{can_ask, prompt_yes_no};

/// Prompts the user to confirm a permanent deletion. Returns `true` without a prompt if there is
/// no user to ask.
pub(crate) async fn confirm_purge(subject: &str) -> Result<bool, Failure> {
    let question = format!("Remove {subject} for good? It cannot be restored afterwards.");
    Ok(!can_ask() || confirm_or_keep(&question, subject).await?)
}

/// Returns whether the user confirms `question`. Otherwise reports that `subject` was kept.
pub(crate) async fn confirm_or_keep(question: &str, subject: &str) -> Result<bool, Failure> {
    let is_confirmed = prompt_yes_no(question).await?;
    if !is_confirmed {
        print_stderr(&format!("Kept {subject}\n"));
    }
    Ok(is_confirmed)
}

/// Reports that `subject` was purged. `pending` names the nodes whose disks may still have it.
/// `result` has the JSON fields that identify it, and is printed if `json` is set.
pub(crate) fn report_purge(
    json: bool,
    subject: &str,
    mut result: serde_json::Value,
    pending: &[String],
) -> Result<(), Failure> {
    result["state"] = "purged".into();
    result["pending"] = pending.into();
    report_change(json, &format!("Purged {subject}"), &result)?;

    report_pending_nodes(pending);
    Ok(())
}

/// Prints where purged data may remain: on the disks of `nodes`, and in earlier snapshots.
fn report_pending_nodes(nodes: &[String]) {
    if !nodes.is_empty() {
        let names: Vec<_> = nodes
            .iter()
            .map(|name| escape_for_display(name).into_owned())
            .collect();
        print_stderr(&format!(
            "The disks of these nodes may still have it: {}. They rewrite their databases as soon \
             as they can; 'kes cluster status' tells when that is done\n",
            names.join(", ")
        ));
    }
    print_stderr(
        "Snapshots that were saved before still have it; 'kes cluster status' names the copies on \
         the nodes\n",
    );
}
