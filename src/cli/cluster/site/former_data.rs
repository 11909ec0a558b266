//! Gets and prints the members' comparisons of their old data with the cluster.
//!
//! After one site has taken over from another, the nodes of the lost site may have keys that the
//! cluster lacks. When such a node rejoins, it keeps this *old data* as snapshot files, compares
//! them with the cluster in the background, and reports the results among its facts. A node with a
//! *snapshot schedule* saves snapshots periodically. During a takeover, the newest of these counts
//! as old data too.
//!
//! The facts are part of the report that a node provides for `kes diagnose`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keswick_base::text::quoting::shell_word;
use keswick_client::Client;
use keswick_client::wait::NotYet;
use keswick_wire::cluster::ClusterStatus;
use keswick_wire::diagnosis::{FormerSnapshot, MemberFacts};

use super::print_line;
use crate::failure::Failure;
use crate::wait::wait_until;

/// Time within which the members must catch up, and compare their old data.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(120);

/// Selects the comparisons to wait for.
#[derive(Clone, Copy)]
pub(super) enum ComparisonScope<'a> {
    /// All old data of all members.
    AllMembers,
    /// One member, whose comparisons must include these snapshot files.
    Member { name: &'a str, files: &'a [PathBuf] },
}

impl ComparisonScope<'_> {
    fn includes(self, member: &str) -> bool {
        match self {
            Self::AllMembers => true,
            Self::Member { name, .. } => name == member,
        }
    }
}

/// Waits until the responding members in `scope` have compared their old data with a state of the
/// cluster that is at least as new as `status`. Returns their facts by name.
pub(super) async fn compared_facts(
    client: &Client,
    status: &ClusterStatus,
    scope: ComparisonScope<'_>,
) -> Result<BTreeMap<String, MemberFacts>, Failure> {
    // The comparisons must include all that the leader or the responding node has applied.
    let required_index = status
        .members
        .iter()
        .filter(|member| member.name == status.leader)
        .filter_map(|leader| leader.applied)
        .fold(status.applied, u64::max);

    let check = async || {
        let mut members = member_facts(client, &status.node).await?;
        members.retain(|name, _| scope.includes(name));

        let wanted_members = status
            .members
            .iter()
            .filter(|member| scope.includes(&member.name));
        for member in wanted_members {
            let name = &member.name;
            let problem = match members.get(name) {
                None if member.reachable => "is still starting, or does not respond in time",
                Some(facts) if is_comparing(facts, required_index, scope) => {
                    "has not compared its old data with the cluster"
                }
                _ => continue,
            };
            return Err(NotYet::Pending(format!("{name} {problem}")));
        }
        Ok(members)
    };

    wait_until("Comparing the old data", COMPARISON_TIMEOUT, check).await
}

/// Returns whether a member has yet to compare the old data in `scope` with the cluster as of the
/// log index `required_index`.
fn is_comparing(facts: &MemberFacts, required_index: u64, scope: ComparisonScope<'_>) -> bool {
    // A member without a site never compares.
    let Some(data) = &facts.former_data else {
        return false;
    };

    let compared_snapshots = &data.snapshots;
    let is_compared = |file: &PathBuf| {
        compared_snapshots
            .iter()
            .any(|snapshot| Path::new(&snapshot.file).file_name() == file.file_name())
    };
    let may_lack_files = match scope {
        ComparisonScope::Member { files, .. } => !files.iter().all(is_compared),
        // This flag is set if the member has not yet looked through its scheduled snapshots.
        ComparisonScope::AllMembers => data.awaits_listing,
    };
    if may_lack_files {
        return true;
    }

    // The index is 0 until the member has looked for old data.
    let compared_index = data.applied;
    let has_no_old_data = compared_index > 0 && compared_snapshots.is_empty();
    // Without old data there is nothing to wait for. But a member with a snapshot schedule may
    // still find some, once it has applied the takeover.
    let has_schedule = facts.snapshots.is_some();
    if has_no_old_data && !has_schedule {
        return false;
    }

    compared_index < required_index
}

/// Returns the facts of the members by name, from the [surveys](keswick_wire::diagnosis::Survey) of
/// all configured servers.
///
/// Ignores a survey without a report of `node`, because its server may belong to another cluster.
/// Also leaves out the partial reports of starting or slow members, which would look as if those
/// members had no old data.
async fn member_facts(
    client: &Client,
    node: &str,
) -> Result<BTreeMap<String, MemberFacts>, NotYet> {
    let mut members = BTreeMap::new();
    let mut failure = None;
    for response in client.survey_all(/* with_files */ false).await {
        match response {
            Ok(survey) => {
                let reports = survey
                    .members
                    .into_iter()
                    .filter_map(|member| member.report)
                    .chain([survey.server])
                    .collect::<Vec<_>>();
                if reports.iter().any(|report| report.name == node) {
                    members.extend(
                        reports
                            .into_iter()
                            .filter(|report| !report.is_partial())
                            .filter_map(|report| Some((report.name, report.cluster?))),
                    );
                }
            }
            Err(error) => failure = Some(NotYet::from(error)),
        }
    }

    if members.is_empty() {
        Err(failure.unwrap_or_else(|| NotYet::Pending(format!("{node} does not respond"))))
    } else {
        Ok(members)
    }
}

/// Prints the differences between a `snapshot` and the cluster that merging the snapshot would not
/// remove, if there are any.
pub(super) fn print_differences(snapshot: &FormerSnapshot) -> Result<(), Failure> {
    if snapshot.differences.is_empty() {
        return Ok(());
    }

    let lines = snapshot
        .differences
        .iter()
        .map(|line| format!("  {}\n", line.replace(char::is_control, " ")));
    print_line(&format!(
        "{} differs from the cluster:\n{}Repeat the changes that the cluster has missed: a merge \
         only adds keys and versions. Keep the old data until then.",
        shell_word(&snapshot.file),
        lines.collect::<String>()
    ))
}

/// Prints that named admins and essential keys were not compared, because snapshot files omit them.
pub(super) async fn print_uncompared(client: &Client) -> Result<(), Failure> {
    let admins = match client.roles_and_admins("*").await {
        Ok(list) if list.admins.is_empty() => "none".to_owned(),
        Ok(list) => list.admins.into_keys().collect::<Vec<_>>().join(", "),
        Err(_) => "see 'kes access ls'".to_owned(),
    };
    print_line(&format!(
        "Named admins and the marks of essential keys were not compared. If you revoked an admin \
         shortly before the takeover, repeat 'kes access revoke'. Current named admins: {admins}."
    ))
}
