//! Gets and prints the members' comparisons of their old data with the cluster.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keswick_client::Client;
use keswick_wire::cluster::ClusterStatus;
use keswick_wire::diagnosis::{FormerSnapshot, MemberFacts};

use super::print_line;
use crate::failure::Failure;
use crate::terminal::output::shell_word;
use crate::wait::{NotYet, wait_until};

/// Time within which the members must catch up, and compare their old data.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the facts of the responding members by name, once their comparisons include all changes
/// up to `status`. With `only`, waits just for that member, which must also have compared the given
/// files.
pub(super) async fn compared_facts(
    client: &Client,
    status: &ClusterStatus,
    only: Option<(&str, &[PathBuf])>,
) -> Result<BTreeMap<String, MemberFacts>, Failure> {
    let applied = status
        .members
        .iter()
        .filter(|member| member.name == status.leader)
        .filter_map(|leader| leader.applied)
        .fold(status.applied, u64::max);
    let files = only.map_or(&[][..], |(_, files)| files);

    let check = async || {
        let mut members = member_facts(client, &status.node).await?;
        members.retain(|name, _| only.is_none_or(|(only, _)| only == name));
        for (name, facts) in &members {
            let Some(data) = &facts.former_data else {
                continue;
            };

            let has_file = |file: &PathBuf| {
                data.snapshots
                    .iter()
                    .any(|known| Path::new(&known.file).file_name() == file.file_name())
            };
            let has_no_data = data.applied > 0 && data.snapshots.is_empty();
            if !(files.iter().all(has_file) && (has_no_data || data.applied >= applied)) {
                return Err(NotYet::Pending(format!(
                    "{name} has not compared its old data with the cluster"
                )));
            }
        }
        Ok(members)
    };

    wait_until("Comparing the old data", COMPARISON_TIMEOUT, check).await
}

/// Returns the facts of all members that respond to a server whose cluster has the member `node`.
async fn member_facts(
    client: &Client,
    node: &str,
) -> Result<BTreeMap<String, MemberFacts>, NotYet> {
    let mut members = BTreeMap::new();
    let mut failure = None;
    for response in client.survey_all(false).await {
        match response {
            Ok(survey) => {
                let others = survey
                    .members
                    .into_iter()
                    .filter_map(|member| member.report);
                let reports = Vec::from_iter(others.chain([survey.server]));
                if reports.iter().any(|report| report.name == node) {
                    members.extend(
                        reports
                            .into_iter()
                            .filter_map(|report| Some((report.name, report.cluster?))),
                    );
                }
            }
            Err(error) => failure = Some(NotYet::from(error)),
        }
    }

    match members.is_empty() {
        true => Err(failure.unwrap_or_else(|| NotYet::Pending(format!("{node} does not respond")))),
        false => Ok(members),
    }
}

/// Prints the differences of a `snapshot` that a merge leaves as they are, if there are any.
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
        String::from_iter(lines)
    ))
}
