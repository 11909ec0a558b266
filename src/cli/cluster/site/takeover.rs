//! `kes cluster site take-over` and `end-takeover`, which continue a cluster at its second site
//! after the first one was lost.
//!
//! [`begin`] prepares the data directory of one stopped node of the second site. At its next start,
//! that node excludes the members of the lost site. Those members may have keys that the cluster
//! lacks, so the cluster rejects new keys until the operator has compared their
//! [old data](crate::cluster::site::former_data) with the cluster, and has ended the takeover with
//! [`end`].

use std::collections::BTreeSet;

use keswick_base::text::quoting::shell_word;
use keswick_client::Client;
use keswick_config::ClusterConfig;
use keswick_node::{RecoveryMode, RecoveryPreview, data_directory, recover};
use keswick_wire::cluster::ClusterStatus;
use keswick_wire::diagnosis::MemberFacts;

use super::args::{EndTakeoverArgs, TakeOverArgs};
use super::former_data::{ComparisonScope, compared_facts, print_differences, print_uncompared};
use super::{config_with_site, current_status, print_line};
use crate::args::positional::Arguments;
use crate::cluster::required_config;
use crate::connect;
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::print_labeled_error;

/// Runs `kes cluster site take-over` on the host of a stopped node.
pub(super) async fn begin(args: &TakeOverArgs) -> Result<(), Failure> {
    const COMMAND: &str = "kes cluster site take-over";

    Arguments::new(COMMAND, &args.plan.rest).finish()?;
    let path = required_config(COMMAND, args.config.as_deref())?;
    let config = config_with_site(path)?;
    if args.cancel {
        return cancel(&config);
    }

    let site = config.site;
    let run_recovery = async |mode| {
        Box::pin(recover(path, None, mode))
            .await
            .map_err(|error| Failure::Refused(format!("{error}; nothing was changed")))
    };
    let node = run_recovery(RecoveryMode::Inspect).await?;
    for damage in &node.damage {
        print_labeled_error("WARNING:", damage);
    }

    let name = &node.former_cluster.member.name;
    let other_members = &node.former_cluster.others;
    // The site of each member by node ID, as the cluster has recorded it in its replicated state.
    let labels = &node.state.sites().labels;
    if labels.get(&node.id) != Some(&site) {
        return Err(Failure::Refused(format!(
            "the cluster has not recorded that {name} belongs to site {site}; use another node of \
             the site, or see 'A lost majority' in repair/recovery.md"
        )));
    }

    let site_member_ids = other_members
        .iter()
        .map(|(id, _member, _is_voter)| *id)
        .filter(|id| labels.get(id) == Some(&site))
        .collect::<BTreeSet<_>>();
    if site_member_ids.len() == other_members.len() {
        return print_line(&format!(
            "All members belong to site {site}; nothing was changed. Start {name}."
        ));
    }

    let risk = "all nodes of the other site must be stopped, and stay stopped";
    // `confirm` fails if the user declines, and returns `false` only for a dry run. Continue in
    // that case too, because a dry run of the recovery still checks the other members.
    args.plan
        .confirm(&plan(&node, &site_member_ids), "take over", risk)
        .await?;

    let outcome = run_recovery(RecoveryMode::Takeover {
        site: site_member_ids,
        force: args.force,
        is_dry_run: args.plan.dry_run,
    })
    .await?;

    if args.plan.dry_run {
        // With '--force', the dry run succeeds even if a member objects.
        return print_line(if args.force {
            "Nothing was changed."
        } else {
            "No member objects; nothing was changed."
        });
    }

    // Normally, the node's next start does the takeover. A node with a damaged database can't
    // start, so the recovery has replaced that database, and has done the takeover at once.
    let result = match outcome.replaced {
        Some(_) => format!(
            "Site {site} has taken over. Start {name} at once: because of the damage, it does not \
             repeat the checks."
        ),
        None => format!(
            "The takeover is prepared. Start {name}: it repeats the checks, and then leads. Until \
             then, '--cancel' undoes this."
        ),
    };
    print_line(&format!(
        "{result}\nWhen the other site returns, run 'kes cluster site rejoin' on each of its hosts \
         before you start their nodes."
    ))
}

/// Undoes a takeover that is prepared, but that no start of the node has carried out yet.
fn cancel(node: &ClusterConfig) -> Result<(), Failure> {
    let name = &node.name;
    if !data_directory::cancel_takeover(&node.path)? {
        return print_line(&format!(
            "No takeover is prepared on {name}. One that a start has carried out cannot be \
             cancelled."
        ));
    }

    print_line(&format!(
        "The takeover is cancelled. {name} starts as the member that it was."
    ))
}

/// Returns the steps of a takeover by `node`. `site_member_ids` has the other members of its site.
fn plan(node: &RecoveryPreview, site_member_ids: &BTreeSet<u64>) -> Vec<String> {
    let stored_cluster = &node.former_cluster;
    let name = &stored_cluster.member.name;
    let last_log_id = stored_cluster.last;

    let mut kept_names = Vec::new();
    let mut excluded_names = Vec::new();
    for (id, member, _is_voter) in &stored_cluster.others {
        if site_member_ids.contains(id) {
            kept_names.push(member.name.as_str());
        } else {
            excluded_names.push(member.name.as_str());
        }
    }

    let mut steps = vec![
        format!(
            "exclude {} from the cluster for good",
            excluded_names.join(", ")
        ),
        format!(
            "continue on {name} after entry {} of term {}; later changes, including revocations, \
             are missing",
            last_log_id.index, last_log_id.leader_id.term
        ),
    ];
    if !site_member_ids.is_empty() {
        steps.push(format!(
            "make {} voters as soon as {name} runs",
            kept_names.join(", ")
        ));
    }

    let unknown_keys = if node.state.keys_elsewhere() {
        "trust the external keystore: keys that it lacks get 404, and can be created again"
    } else {
        "respond with 503 to unknown keys, creates and rotations until 'kes cluster site \
         end-takeover'"
    };
    steps.push(unknown_keys.to_owned());
    steps
}

/// Runs `kes cluster site end-takeover`, after which the cluster accepts new keys again.
pub(super) async fn end(args: &EndTakeoverArgs) -> Result<(), Failure> {
    Arguments::new("kes cluster site end-takeover", &args.plan.rest).finish()?;
    let client = connect::connect(&args.connection)?.client;

    let status = current_status(&client).await?;
    if status.takeover_excluded.is_empty() {
        return print_line("No takeover is in progress.");
    }
    if let Some(member) = status.members.iter().find(|member| member.rejects_leader) {
        return Err(super::rejected_leader(member));
    }

    // A failed comparison counts as an obstacle too, so that `--force` can override it.
    let obstacles = find_obstacles(&client, &status)
        .await
        .unwrap_or_else(|error| vec![error.to_string()]);
    for obstacle in &obstacles {
        print_labeled_error("WARNING:", obstacle);
    }
    if !obstacles.is_empty() && !args.force {
        return Err(Failure::Refused(
            "the cluster may still lack keys, so nothing was changed. To accept their loss, use \
             '--force'"
                .to_owned(),
        ));
    }

    // The old data of an excluded node is compared only after that node has rejoined.
    let mut uncompared_nodes = status.takeover_excluded.clone();
    uncompared_nodes.retain(|name| status.members.iter().all(|member| member.name != *name));
    // A forced takeover proceeds without the members that don't respond. Such a member may have
    // newer keys too, so count each member that is unreachable now.
    let silent_members = status
        .members
        .into_iter()
        .filter(|member| !member.reachable);
    uncompared_nodes.extend(silent_members.map(|member| member.name));

    let (first_step, risk) = match uncompared_nodes.join(", ") {
        names if names.is_empty() => (
            "report unknown keys as absent".to_owned(),
            "that cannot be undone",
        ),
        names => {
            print_labeled_error(
                "WARNING:",
                &format!(
                    "the data of {names} was not compared; unless it is lost, run 'kes cluster \
                     site rejoin' there first"
                ),
            );
            (
                format!("report keys as absent that only the old data of {names} has"),
                "keys of these nodes are lost, unless you have merged a snapshot that has them",
            )
        }
    };
    let steps = [
        first_step,
        "allow creates and rotations, which may use the names and version numbers of such keys"
            .to_owned(),
    ];

    if !args.plan.confirm(&steps, "end the takeover", risk).await? {
        return Ok(());
    }

    client
        .end_takeover()
        .await
        .or_failure("failed to end the takeover: ")?;
    print_line("The takeover has ended.")
}

/// Prints how the members' old data differs from the cluster. Returns the reasons why the takeover
/// should not end yet.
async fn find_obstacles(client: &Client, status: &ClusterStatus) -> Result<Vec<String>, Failure> {
    // Only the members that respond have an entry.
    let facts_by_member = compared_facts(client, status, ComparisonScope::AllMembers).await?;
    let was_excluded = |name: &String| status.takeover_excluded.contains(name);

    let silent_rejoined_members = status
        .members
        .iter()
        .filter(|member| was_excluded(&member.name) && !facts_by_member.contains_key(&member.name));
    let mut reasons = silent_rejoined_members
        .map(|member| {
            format!(
                "{} does not respond, so its old data was not compared; start it",
                member.name
            )
        })
        .collect::<Vec<_>>();

    for (name, facts) in facts_by_member {
        // A current member that was once excluded must have rejoined.
        let has_rejoined = was_excluded(&name);
        warn_of_uncompared_data(&name, &facts, has_rejoined);
        reasons.extend(obstacles_of_member(&name, facts, has_rejoined)?);
    }

    print_uncompared(client).await?;
    Ok(reasons)
}

/// Warns if the member `name` is unable to compare some of its old data.
fn warn_of_uncompared_data(name: &str, facts: &MemberFacts, has_rejoined: bool) {
    if facts.former_data.is_none() && has_rejoined {
        print_labeled_error(
            "WARNING:",
            &format!("{name} has not compared its old data: it has no site"),
        );
    }

    if facts
        .snapshots
        .as_ref()
        .is_some_and(|schedule| schedule.files_are_unknown)
    {
        print_labeled_error(
            "WARNING:",
            &format!(
                "{name} cannot list its snapshots, which may have keys that the cluster lacks"
            ),
        );
    }
}

/// Prints how the old data of the member `name` differs from the cluster. Returns the reasons why
/// that data should keep the takeover from ending.
fn obstacles_of_member(
    name: &str,
    facts: MemberFacts,
    has_rejoined: bool,
) -> Result<Vec<String>, Failure> {
    let mut reasons = Vec::new();

    // A member marks a scheduled snapshot as `lost-keys` if it has keys that the cluster has lost.
    if let Some(schedule) = facts
        .snapshots
        .filter(|schedule| schedule.files_with_lost_keys > 0)
    {
        reasons.push(format!(
            "{name} has snapshots marked as lost-keys in {}; merge each, and then move it \
             elsewhere; see 'Archive old data' in operate/backup.md",
            shell_word(&schedule.directory)
        ));
    }

    let data = facts.former_data.unwrap_or_default();
    if has_rejoined {
        // These former data directories have not been saved as snapshot files yet.
        for directory in &data.unsaved {
            reasons.push(format!(
                "{} on {name} was not compared; run 'kes cluster site rejoin' there",
                shell_word(directory)
            ));
        }
    }

    for snapshot in data.snapshots {
        print_differences(&snapshot)?;
        let file = shell_word(&snapshot.file);
        if let Some(error) = snapshot.error {
            reasons.push(format!("{name} cannot compare {file}: {error}"));
        } else if snapshot.missing > 0 {
            reasons.push(format!(
                "{name} has keys that the cluster lacks; run there: kes cluster snapshot merge \
                 {file}"
            ));
        } else if snapshot.differing_secrets > 0 {
            reasons.push(format!(
                "{name} has KV secrets that are deleted in the cluster, or differ, and their \
                 clients may replace their keys; see 'After a takeover' in connect/kv.md"
            ));
        }
    }
    Ok(reasons)
}
