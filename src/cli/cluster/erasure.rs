//! `kes cluster erase`, and the lines of the status that say where deleted keys may still be.
//!
//! The command requests an erasure (`keswick_state_machine::erasure`) through the Raft log, and
//! waits until all members have finished it.
//!
//! An erasure doesn't delete a node's other copies of keys. If such a copy is inside a member's
//! data directory, the erasure counts as unfinished there until the operator has moved or deleted
//! the copy.

use std::collections::BTreeMap;
use std::time::Duration;

use keswick_base::text::lists::names_of_total;
use keswick_base::text::printable::escape_for_display;
use keswick_client::Client;
use keswick_client::wait::NotYet;
use keswick_wire::cluster::{ClusterStatus, ErasureSummary, MemberStatus};

use super::{json_text, rows};
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::Output;
use crate::wait::wait_until;

/// How long the command waits for the members. They continue without it.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Runs `kes cluster erase`, and returns the text to print. Fails unless all members have finished.
pub(super) async fn erase(client: &Client, output: &Output, json: bool) -> Result<String, Failure> {
    let context = "failed to erase deleted keys: ";
    let (member, _) = client.find_member().await.or_failure(context)?;
    let summary = member.erase_deleted_keys().await.or_failure(context)?;
    // The member has applied the request, so the request is at or before this index in the log. Any
    // member that has applied this index therefore knows of the request.
    let request_index = member.cluster_status().await.or_failure(context)?.applied;

    // Stop waiting when the only pending members are those that need the operator. Also stop when a
    // member is unreachable, because such a member counts as pending until it returns.
    let check = async || {
        let status = member.cluster_status().await?;
        let mut pending = pending_members(&status, request_index);
        pending.retain(|name| !status.member(name).is_some_and(waits_for_operator));
        if pending.is_empty() || status.members.iter().any(|member| !member.reachable) {
            Ok(())
        } else {
            Err(NotYet::Pending(format!(
                "not finished: {}",
                pending.join(", ")
            )))
        }
    };
    // Ignore a timeout: the last status says what is left.
    let _ = wait_until("Erasing", WAIT_MAX, check).await;

    let status = member.cluster_status().await.or_failure(context)?;
    let mut details = status_rows(&status);
    details.extend(kept_row(&summary));
    let details = rows(output, &details);

    match &pending_members(&status, request_index)[..] {
        [] if json => {
            let copies = status
                .members
                .iter()
                .map(|member| (&member.name, &member.other_copies));
            let report = serde_json::json!({
                "kept": summary.kept,
                "kept_count": summary.kept_count,
                "other_copies": copies.collect::<BTreeMap<_, _>>(),
            });
            json_text(output, &report)
        }
        [] => Ok(format!(
            "All members have erased deleted and expired keys from their databases\n{details}\
             Older snapshots and the disks of former members still have them\n"
        )),
        pending => Err(Failure::Refused(format!(
            "the erasure is unfinished on {}; 'kes cluster status' shows when it has ended\n{}",
            pending.join(", "),
            details.trim_end()
        ))),
    }
}

/// Returns the row that names the removed keys which the erasure has kept, because they can still
/// be restored. Returns `None` if there are no such keys.
fn kept_row(summary: &ErasureSummary) -> Option<(&'static str, String)> {
    let text = format!(
        "removed keys or versions of {} can still be restored; use 'kes key purge' or \
         'kes key version purge', and 'kes kv purge' for /MOUNT/PATH",
        escape_for_display(&names_of_total(&summary.kept, summary.kept_count))
    );
    (summary.kept_count > 0).then_some(("Not erased", text))
}

/// Returns whether the erasure at `member` stays unfinished until the operator deletes a copy.
fn waits_for_operator(member: &MemberStatus) -> bool {
    member.blocking_copies().next().is_some()
}

/// Returns the members that have not finished the erasure whose request is in the log at or before
/// `request_index`.
fn pending_members(status: &ClusterStatus, request_index: u64) -> Vec<&str> {
    let pending = status.members.iter().filter(|member| {
        let has_applied_request = member
            .applied
            .is_some_and(|applied| applied >= request_index);
        // The status lists a member here while its disk may still have purged keys, or records that
        // are encrypted with a former root key.
        let has_old_records = status.root_key.old_records.contains(&member.name);
        !has_applied_request || has_old_records
    });
    pending.map(|member| member.name.as_str()).collect()
}

/// Returns the rows of the status about scheduled and unfinished erasures, and about other copies.
pub(super) fn status_rows(status: &ClusterStatus) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    // An unfinished rotation leaves older records too, but the status has its own note for that.
    if !status.root_key.rotating && !status.root_key.old_records.is_empty() {
        let progress = if !can_voters_rewrite(&status.members) {
            "no voter erases them until more voters run"
        } else if status.members.iter().any(waits_for_operator) {
            "move the copies out of the data directories; delete them only to erase a key"
        } else {
            "each running node erases them from its database"
        };
        let cause = "older records are left by a purge or a root key rotation";
        rows.push(("Note", format!("{cause}; {progress}")));
    }

    rows.extend(status.erasure_in_hours.map(|hours| {
        let text = format!("of deleted keys within {hours} h, or now with 'kes cluster erase'");
        ("Erasure", text)
    }));

    for member in &status.members {
        rows.extend(member.other_copies.iter().map(|path| {
            let path = escape_for_display(path);
            let advice = "keep it, unless you must erase a deleted key";
            ("Not erased", format!("{}: {path}; {advice}", member.name))
        }));
    }
    rows
}

/// Returns whether the voters can rewrite their databases. They do so one at a time, and a voter
/// pauses during its rewrite. That is allowed if all voters accept changes, or if those that do are
/// still a majority without the pausing voter.
fn can_voters_rewrite(members: &[MemberStatus]) -> bool {
    let voters = members.iter().filter(|member| member.voter);
    let voter_count = voters.clone().count();
    let working_count = voters
        .filter(|voter| voter.reachable && !voter.disk_full)
        .count();
    working_count == voter_count || 2 * working_count.saturating_sub(1) > voter_count
}
