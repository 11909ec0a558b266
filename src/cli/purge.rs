//! Reports the purge of a key, a version or a KV secret.

use keswick_base::text::printable::escape_for_display;

use crate::failure::Failure;
use crate::terminal::output::{print_stderr, report_change};

/// Why a purge or a final removal needs a confirmation.
pub(crate) const IS_FINAL: &str = "it cannot be restored afterwards";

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
