//! `kes cluster site rejoin`: keeps the data of a node that a
//! [takeover](keswick_state_machine::Sites) has left behind, and adds the node again as a learner.
//!
//! The data of the lost site's nodes may have keys that the cluster lacks. The command moves that
//! data aside, saves it as a snapshot, adds the emptied node, and prints how the snapshot differs
//! from the cluster. A repeated command skips the steps that are done.

use std::path::{Path, PathBuf};
use std::time::Duration;

use keswick_base::os::atomic_file::parent_of;
use keswick_base::text::quoting::shell_word;
use keswick_client::Client;
use keswick_client::wait::NotYet;
use keswick_config::ClusterConfig;
use keswick_node::{NodeError, RecoveryMode, data_directory, former_directory, recover};
use keswick_wire::cluster::{ClusterStatus, JoinRequest, MemberStatus, MergeSummary};
use keswick_wire::diagnosis::FormerSnapshot;

use super::args::RejoinArgs;
use super::former_data::{ComparisonScope, compared_facts, print_differences, print_uncompared};
use super::{config_with_site, current_status, print_line, rejected_leader};
use crate::args::positional::Arguments;
use crate::cluster::{required_config, reset, snapshot};
use crate::connect;
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::{Output, print_labeled_error};
use crate::wait::wait_until;

/// Time within which the operator must start the node.
const START_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// Time within which the servers must know of a removal.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// How the node relates to the cluster when the command starts.
#[derive(Clone, Copy, PartialEq)]
enum Membership {
    /// The node stays a member: an earlier run has added it, or the takeover has kept it.
    Member,
    /// The node is a member that rejects the leader. It must be removed before it can join again.
    RejectsLeader,
    /// The node is not a member.
    Excluded,
}

/// Runs `kes cluster site rejoin` on the host of the node that `--config` describes.
pub(super) async fn run(args: &RejoinArgs) -> Result<(), Failure> {
    const COMMAND: &str = "kes cluster site rejoin";

    Arguments::new(COMMAND, &args.plan.rest).finish()?;
    let path = required_config(COMMAND, args.config.as_deref())?;
    let node = config_with_site(path)?;

    let client = connect::connect(&args.connection)?.client;
    let status = current_status(&client).await?;
    if node
        .id
        .is_some_and(|id| id.to_string() != status.cluster_id)
    {
        return Err(Failure::Refused(format!(
            "{} belongs to another cluster than `cluster.id` names; check KES_SERVER",
            status.node
        )));
    }

    let name = &node.name;
    let membership = membership_of(&node, &status)?;
    let steps = plan(&node, membership);
    if !args
        .plan
        .confirm(
            &steps,
            &format!("add {name} again"),
            "that changes the members of the cluster",
        )
        .await?
    {
        return Ok(());
    }

    if membership == Membership::RejectsLeader {
        remove_member(&client, name).await?;
    }

    let needs_join = membership != Membership::Member;
    // If this command is repeated, the node may be running already, with its new data directory.
    let needs_start = needs_join && !data_directory::is_in_use(&node.path);
    if needs_start {
        // Move the old data directory aside, so that the node starts with an empty one.
        reset::run(&client, &node.path, /* if_removed */ false).await?;
    }

    // A failure to read the old data must not keep the node out of the cluster, so it is reported
    // last.
    let save_result = save_former_data(path, &node).await;

    if needs_join {
        join(&client, &node, needs_start).await?;
        print_line(&format!("{name} is a member of the cluster."))?;
    } else {
        print_line(&format!(
            "{name} is a member already, and keeps its data directory."
        ))?;
    }

    let status = current_status(&client).await?;
    print_member_advice(&node, &status)?;

    save_result?;
    let data_path = node.path.display();
    match &former_directory::snapshots(&node.path, name)[..] {
        [] => print_line(&format!("There is no old data beside '{data_path}'.")),
        files => compare(&client, &status, name, files).await,
    }
}

/// Looks for `node` among the members. Fails if it rejects the leader and is not a stopped learner,
/// because this command removes no other member. The error then says what to do.
fn membership_of(node: &ClusterConfig, status: &ClusterStatus) -> Result<Membership, Failure> {
    let Some(member) = status
        .members
        .iter()
        .find(|member| member.name == node.name)
    else {
        return Ok(Membership::Excluded);
    };
    if !rejects_leader(member, node) {
        return Ok(Membership::Member);
    }

    if member.reachable || member.voter || data_directory::is_in_use(&node.path) {
        return Err(rejected_leader(member));
    }
    Ok(Membership::RejectsLeader)
}

/// Returns the steps that the operator is asked to confirm.
fn plan(node: &ClusterConfig, membership: Membership) -> Vec<String> {
    let name = &node.name;
    let data_path = node.path.display();

    let mut steps = Vec::new();
    if membership == Membership::RejectsLeader {
        steps.push(format!(
            "remove {name}, which rejects the leader, from the cluster"
        ));
    }
    if membership != Membership::Member {
        steps.push(format!(
            "move the old data in '{data_path}' aside, and save it as a snapshot"
        ));
        steps.push(format!(
            "wait until you start {name}, and add it as a learner"
        ));
    }
    steps.push("show how the old data differs from the cluster".to_owned());
    steps
}

/// Advises the operator to start or to promote the rejoined `node`, if that is still needed.
fn print_member_advice(node: &ClusterConfig, status: &ClusterStatus) -> Result<(), Failure> {
    let name = &node.name;
    let Some(member) = status.members.iter().find(|member| member.name == *name) else {
        return Ok(());
    };
    let site_has_voters = status
        .members
        .iter()
        .any(|other| other.voter && other.site == node.site);

    if !member.reachable {
        print_line(&format!(
            "Start {name}. If it then rejects the leader, stop it, and repeat this command."
        ))?;
    } else if !member.voter && site_has_voters {
        print_line(&format!(
            "Its site has the voters, so make it one too: kes cluster promote {name}"
        ))?;
    }
    Ok(())
}

/// Returns whether `member`, whose configuration is `node`, rejects the leader. That happens if it
/// was unreachable during a forced takeover, and has returned with newer data than the leader.
///
/// A stopped member can't report its rejection to the cluster, so this also checks the record of
/// that rejection in its data directory.
fn rejects_leader(member: &MemberStatus, node: &ClusterConfig) -> bool {
    let rejecting_id = data_directory::node_that_rejected_leader(&node.path);
    member.rejects_leader || rejecting_id.is_some_and(|id| format!("{id:016x}") == member.id)
}

/// Removes the member `name` by force, and waits until the status shows that. The server that
/// responds may be a follower, which learns of the removal later than the leader.
async fn remove_member(client: &Client, name: &str) -> Result<(), Failure> {
    client
        .remove_member(name, /* force */ true)
        .await
        .or_failure("failed to remove the member: ")?;

    let is_removed = async || {
        let status = client.cluster_status().await?;
        if status.members.iter().any(|member| member.name == name) {
            Err(NotYet::Pending(format!("{name} is still a member")))
        } else {
            Ok(())
        }
    };
    wait_until("Removing the member", REMOVAL_TIMEOUT, is_removed).await
}

/// Saves each former data directory of the node as a snapshot file, unless that was done before.
async fn save_former_data(config: &Path, node: &ClusterConfig) -> Result<(), Failure> {
    // Fail if the parent directory can't be listed, because `with_data` would silently find
    // nothing in it.
    let parent = parent_of(&node.path);
    std::fs::read_dir(parent).map_err(keswick_base::os::files::failed("list", parent))?;

    let mut result = Ok(());
    for directory in former_directory::with_data(&node.path) {
        // One unreadable directory must not keep the others from being saved.
        result = result.and(save_directory(config, node, &directory).await);
    }
    result
}

/// Saves the former data `directory` as a snapshot file, unless that file exists. `config` is the
/// path of the node's configuration, and `cluster_config` its section `cluster`.
async fn save_directory(
    config: &Path,
    cluster_config: &ClusterConfig,
    directory: &Path,
) -> Result<(), Failure> {
    let to_failure = |error| {
        Failure::Refused(format!(
            "failed to save the old data in '{}': {error}",
            directory.display()
        ))
    };

    let node = match Box::pin(recover(config, Some(directory), RecoveryMode::Inspect)).await {
        Ok(node) => node,
        // The node was started with an empty directory, and stopped before it had joined.
        Err(NodeError::NeverJoined) => {
            return print_line(&format!(
                "'{}' has no data; delete it.",
                directory.display()
            ));
        }
        Err(error) => return Err(to_failure(error)),
    };

    for damage in &node.damage {
        print_labeled_error("WARNING:", damage);
    }

    // The node ID distinguishes this file from that of an earlier takeover.
    let file = former_directory::snapshot_path(&cluster_config.path, &cluster_config.name, node.id);
    if !file.exists() {
        node.save(&file).map_err(to_failure)?;
    }
    print_line(&format!(
        "Saved '{}' as '{}'.",
        directory.display(),
        file.display()
    ))
}

/// Asks the operator to start the node if it `needs_start`, and retries adding it as a learner
/// until that succeeds.
async fn join(client: &Client, node: &ClusterConfig, needs_start: bool) -> Result<(), Failure> {
    let name = node.name.clone();
    let address = node.advertise.clone();
    if needs_start {
        print_line(&format!(
            "Start {name} now. If its root key has key shares, enter them with 'kes cluster \
             unseal'."
        ))?;
    }

    let request = JoinRequest {
        name,
        address,
        learner: true,
    };
    let join = async || Ok(client.join_member(&request).await?);
    let result = wait_until(&format!("Waiting for {}", node.name), START_TIMEOUT, join).await;
    result.map_err(|error| {
        error.explained(|error| {
            format!(
                "failed to add {}: {error}. If it runs with its old data, stop it, and repeat this \
                 command",
                node.name
            )
        })
    })
}

/// Prints how the snapshot `files` of the member `name` differ from the cluster, and what to do
/// about that.
async fn compare(
    client: &Client,
    status: &ClusterStatus,
    name: &str,
    files: &[PathBuf],
) -> Result<(), Failure> {
    // The member itself compares the policies, identities and key states of each file.
    let scope = ComparisonScope::Member { name, files };
    let facts = compared_facts(client, status, scope).await?.remove(name);
    let member_comparisons = facts
        .and_then(|facts| facts.former_data)
        .unwrap_or_default()
        .snapshots;

    if status.keys_elsewhere {
        print_line(
            "The keys are in an external keystore, and were not compared. Keep the first site's \
             copy of it, if there is one.",
        )?;
    }

    print_uncompared(client).await?;

    for file in files {
        let member_comparison = member_comparisons
            .iter()
            .find(|comparison| Path::new(&comparison.file).file_name() == file.file_name());
        compare_file(client, status, name, file, member_comparison).await?;
    }
    Ok(())
}

/// Compares the keys of the snapshot `file` with the cluster, and prints the result together with
/// the `member_comparison` that the member `name` has made of everything else.
async fn compare_file(
    client: &Client,
    status: &ClusterStatus,
    name: &str,
    file: &Path,
    member_comparison: Option<&FormerSnapshot>,
) -> Result<(), Failure> {
    // Compare the keys with a dry run of a merge.
    let mut key_advice = Vec::new();
    if !status.keys_elsewhere {
        let is_dry_run = true;
        let summary = client
            .merge_snapshot(file, is_dry_run)
            .await
            .or_failure("failed to compare the old data with the cluster: ")?;
        let output = Output::detect();
        super::print_text(&snapshot::merge_text(&output, file, &summary, is_dry_run))?;
        key_advice = next_steps(&summary, file);
    }

    match member_comparison {
        Some(comparison) if comparison.error.is_none() => {
            print_differences(comparison)?;
            let is_identical = comparison.differences.is_empty() && key_advice.is_empty();
            if is_identical {
                print_archive_advice(file, status)?;
            }
        }
        failed_or_missing => {
            let reason = failed_or_missing
                .and_then(|comparison| comparison.error.as_deref())
                .unwrap_or("it is stopped");
            print_labeled_error(
                "WARNING:",
                &format!(
                    "keep '{}': {name} has not compared its policies, identities and key \
                     states ({reason})",
                    file.display()
                ),
            );
        }
    }

    key_advice.iter().try_for_each(|step| print_line(step))
}

/// Reports that the cluster lacks nothing of the snapshot `file`.
fn print_archive_advice(file: &Path, status: &ClusterStatus) -> Result<(), Failure> {
    let subjects = if status.keys_elsewhere {
        "policies and identities"
    } else {
        "keys, policies and identities"
    };
    print_line(&format!(
        "The cluster has all {subjects} of '{}'. Move this old data off the host; see 'Archive old \
         data' in operate/backup.md.",
        file.display()
    ))
}

/// Returns the advice for each kind of difference between the keys of the snapshot `file` and those
/// of the cluster.
fn next_steps(summary: &MergeSummary, file: &Path) -> Vec<String> {
    let restore = "The deleted keys or versions were in the old data, and a merge leaves them \
        deleted. Keep the snapshot, which may have their only copy. Check them, and run 'kes key \
        restore' or 'kes key version restore' for those that you need. For KV secrets, see 'After \
        a takeover' in connect/kv.md.";
    let merge = format!(
        "To add the missing keys, run: kes cluster snapshot merge {}",
        shell_word(&file.to_string_lossy())
    );

    let steps = [
        (
            summary.conflicts.count,
            "Keep the snapshot: a merge does not resolve the conflicts. See 'Two keys with one \
             name' in operate/merge.md.",
        ),
        (summary.deleted.count, restore),
        // The cluster lacks both kinds of keys. The `missing` ones are in use in the snapshot, and
        // the `removed` ones are deleted there, but restorable.
        (summary.missing.count + summary.removed.count, &merge),
    ];
    steps
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(_, step)| step.to_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_keys_and_conflicts_are_not_reported_as_complete() {
        let mut summary = MergeSummary::default();
        let steps = |summary: &MergeSummary| next_steps(summary, Path::new("file")).concat();
        assert!(steps(&summary).is_empty());
        summary.deleted.count = 1;
        assert!(steps(&summary).contains("Keep the snapshot, which may have their only copy"));
        summary.conflicts.count = 1;
        assert!(
            steps(&summary).starts_with("Keep the snapshot") && !steps(&summary).contains("run: ")
        );
    }
}
