//! `kes cluster status`, which shows the state of a cluster as one member sees it.

use std::collections::{BTreeMap, BTreeSet};

use keswick_base::absence::AbsenceCause;
use keswick_base::phase::Phase;
use keswick_client::Client;
use keswick_client::wait::NotYet;
use keswick_wire::backup_job::BackupJobStatus;
use keswick_wire::cluster::{ClusterHealth, ClusterStatus, MemberStatus, RootKeyStatus};

use super::args::StatusArgs;
use super::{json_text, rows};
use crate::failure::{Failure, NO_PREFIX, OrFailure};
use crate::terminal::output::{Output, Style, json};
use crate::terminal::width::align;
use crate::wait::wait_until;

const GOOD: Style = Style::rgb(0x0000_f700).bold();
const WARNING: Style = Style::rgb(0x00fe_de00).bold();
const BAD: Style = Style::rgb(0x00fe_0000).bold();

/// Text in the health column of a member without a problem.
const OK: &str = "ok";

/// Fetches the cluster status and formats it for printing. An unhealthy cluster is not an error.
pub(super) async fn fetch(
    client: &Client,
    output: &Output,
    args: &StatusArgs,
) -> Result<String, Failure> {
    let status = match args.wait.limit() {
        Some(limit) => {
            wait_until("Waiting for the cluster", limit, async || {
                healthy_status(client).await
            })
            .await?
        }
        None => client.cluster_status().await.or_failure(NO_PREFIX)?,
    };

    let output = output.with_color(args.color.color);
    // With `--watch`, each JSON document is one line.
    let is_watched = args.watch.interval().is_some();
    if args.call.json && is_watched {
        Ok(json(&status, /* indent */ false)? + "\n")
    } else if args.call.json {
        json_text(&output, &status)
    } else {
        Ok(status_text(&output, &status))
    }
}

/// Returns the status if the cluster has been founded and is healthy.
async fn healthy_status(client: &Client) -> Result<ClusterStatus, NotYet> {
    let status = client.cluster_status().await?;
    if status.health == ClusterHealth::Healthy && !status.cluster_id.is_empty() {
        return Ok(status);
    }

    let health = status.health.as_str();
    let state = match status.problem.as_str() {
        "" => format!("the cluster's health is '{health}'"),
        problem => format!("the cluster's health is '{health}': {problem}"),
    };
    if status.health != ClusterHealth::NotAMember {
        return Err(NotYet::Pending(state));
    }

    let progress = if status.problem.is_empty() {
        "the node has not joined it yet".to_owned()
    } else {
        status.problem
    };
    // A node that has not joined yet is a normal step of a start. The wait therefore shows
    // `progress`, and uses `state` only for the error after a timeout.
    Err(NotYet::Starting { progress, state })
}

/// Formats the error that `--watch` shows when the status can't be fetched.
pub(super) fn failure_text(args: &StatusArgs, failure: &Failure) -> String {
    let text = failure.to_string().replace('\n', " ");
    if args.call.json {
        format!("{}\n", serde_json::json!({ "error": text }))
    } else {
        format!("● unknown: {text}\n")
    }
}

/// Formats the status as human-readable text. Colors don't change the text.
fn status_text(output: &Output, status: &ClusterStatus) -> String {
    // Full disks on a minority are only a warning, because the cluster still accepts changes.
    let is_partly_full = status.health == ClusterHealth::DiskFull && has_quorum_with_space(status);
    let style = match status.health {
        _ if is_partly_full => WARNING,
        ClusterHealth::Healthy => GOOD,
        ClusterHealth::Degraded | ClusterHealth::Restoring => WARNING,
        ClusterHealth::DiskFull
        | ClusterHealth::NoQuorum
        | ClusterHealth::NotAMember
        | ClusterHealth::Unknown => BAD,
    };
    let extent = if is_partly_full {
        " on a minority; the other members accept changes"
    } else {
        ""
    };

    let health = match status.health {
        // A node whose data directory was deleted or moved also reports the health `DiskFull`.
        ClusterHealth::DiskFull if status.directory_lost => "directory lost",
        _ => status.health.as_str(),
    };

    let mut text = format!("{} {}{extent}\n", output.paint(style, "●"), health);
    text.push_str(&rows(output, &summary(status)));
    if !status.members.is_empty() {
        text.push('\n');
        text.push_str(&member_table(output, status));
    }
    text
}

/// Returns whether a majority of the voters, including the leader, is reachable and has disk space.
fn has_quorum_with_space(status: &ClusterStatus) -> bool {
    let (working, others): (Vec<_>, Vec<_>) = status
        .members
        .iter()
        .filter(|member| member.voter)
        .partition(|member| member.reachable && !member.disk_full);
    working.len() > others.len() && working.iter().any(|member| member.name == status.leader)
}

/// Returns the labels and values of the rows above the table of members.
fn summary(status: &ClusterStatus) -> Vec<(&'static str, String)> {
    let mut rows = vec![("Node", status.node.clone())];
    // A node without a cluster has no cluster details.
    if !status.cluster_id.is_empty() {
        let leader = match status.leader.as_str() {
            "" => "none",
            name => name,
        };
        rows.extend([
            ("Cluster", status.cluster_id.clone()),
            ("Leader", format!("{leader}, term {}", status.term)),
            (
                "Log",
                format!("{} committed, {} applied", status.committed, status.applied),
            ),
            ("Root key", root_key_text(&status.root_key)),
            ("Keys", keys_text(status)),
            ("Policies", status.policies.to_string()),
            ("Identities", status.identities.to_string()),
        ]);
        rows.push((
            "Level",
            match status.level {
                Some(level) => level_text(level, status),
                None => "unknown".to_owned(),
            },
        ));
        // A cluster with a bucket needs no job, so only `kes diagnose` notes that none has run.
        let job = status
            .backup_job
            .filter(|job| *job != BackupJobStatus::default());
        rows.extend(job.map(|job| {
            let verdict = if job.is_overdue { "overdue: " } else { "" };
            ("Backup", format!("{verdict}{job}"))
        }));
    }

    // An essential key is *ending* if its essential mark was ended, but some members have yet to
    // confirm that.
    let ending_keys = status
        .ending_essential_keys
        .iter()
        .map(|name| format!("{name} (ending, not confirmed by all members)"));
    let essential_keys = status
        .essential_keys
        .iter()
        .cloned()
        .chain(ending_keys)
        .collect::<Vec<_>>();
    if !essential_keys.is_empty() {
        rows.push(("Essential", essential_keys.join(", ")));
    }

    rows.extend(site_texts(status).map(|text| ("Site", text)));
    // This is the time up to which the node's data is complete. It is only set if the node has a
    // site and has lost the quorum.
    if !status.complete_as_of.is_empty() {
        rows.push(("Data", format!("complete as of {}", status.complete_as_of)));
    }
    if !status.problem.is_empty() {
        rows.push(("Problem", status.problem.replace(char::is_control, " ")));
    }

    if status.root_key.rotating {
        let note = "the rotation is unfinished; unless 'kes cluster root-key rotate' is still \
                    running, repeat it";
        rows.push(("Note", note.to_owned()));
    }
    rows.extend(super::erasure::status_rows(status));

    // A member rejects the leader if it has changes that the leader lacks.
    let rejecting_members = status.members.iter().filter(|member| member.rejects_leader);
    rows.extend(rejecting_members.map(|member| {
        (
            "Keep disk",
            format!(
                "{} may have the only copy of the newest keys; {}",
                member.name,
                super::site::advice_after_rejection(member)
            ),
        )
    }));

    let unreachable_members = status
        .members
        .iter()
        .filter(|member| !member.error.is_empty());
    rows.extend(unreachable_members.map(|member| {
        // The reason may contain text from the network.
        let reason = member.error.replace(char::is_control, " ");
        ("No contact", format!("{}: {reason}", member.name))
    }));

    rows
}

/// Describes each [site](keswick_state_machine::Sites): its members, and how far it is behind the
/// responding node.
fn site_texts(status: &ClusterStatus) -> impl Iterator<Item = String> {
    let mut sites = BTreeMap::<_, BTreeSet<_>>::new();
    for member in status
        .members
        .iter()
        .filter(|member| !member.site.is_empty())
    {
        sites
            .entry(&member.site)
            .or_default()
            .insert(member.name.as_str());
    }

    sites.into_iter().map(|(site, members)| {
        let lag = status.site_lags.get(site);
        let lag = lag
            .map(|lag| format!("; {}", lag.describe()))
            .unwrap_or_default();
        format!("{site}: {}{lag}", Vec::from_iter(members).join(", "))
    })
}

/// Returns the number of keys, or else says where the keys are. `status.pending` counts the keys
/// that are being created or deleted in the external keystore.
fn keys_text(status: &ClusterStatus) -> String {
    if !status.migration.is_none() {
        return migration_text(status);
    }

    match (status.keys_elsewhere, status.pending) {
        (false, _) => match status.kv_secrets {
            Some(secrets) => format!("{} (KV secrets: {secrets})", status.keys),
            None => status.keys.to_string(),
        },
        (true, 0) => "in the external keystore".to_owned(),
        (true, pending) => format!("in the external keystore, {pending} being changed"),
    }
}

/// Formats the feature `level`, and what the next level waits for: an upgrade of some members, the
/// operator if the configuration holds the level back, or the end of a delay.
fn level_text(level: u64, status: &ClusterStatus) -> String {
    let next = &status.next_level;
    if next.is_none() {
        return level.to_string();
    }

    let condition = match (next.members.as_slice(), next.held) {
        ([], true) => "for 'kes cluster upgrade'".to_owned(),
        ([], false) if next.seconds == 0 => {
            return format!("{level}; being raised to {}", next.level);
        }
        ([], false) => format!("for {}", hours_and_minutes(next.seconds)),
        (members, _) => format!(
            "for {} to respond with release {} or newer",
            members.join(", "),
            next.release
        ),
    };
    format!("{level}; {} waits {condition}", next.level)
}

/// Formats a duration as hours and minutes, rounded up to a minute.
fn hours_and_minutes(seconds: u64) -> String {
    let minutes = seconds.div_ceil(60);
    match minutes / 60 {
        0 => format!("{minutes}m"),
        hours => format!("{hours}h{}m", minutes % 60),
    }
}

fn migration_text(status: &ClusterStatus) -> String {
    let migration = &status.migration;
    let direction = match migration.to.as_str() {
        "cluster" => "into the cluster",
        _ => "to the external keystore",
    };

    let mut text = format!("migrate {direction}: {}", migration.step);
    if migration.seen > 0 {
        text.push_str(&format!(
            ", {} seen, {} copied",
            migration.seen, migration.copied
        ));
    }
    if status.pending > 0 {
        text.push_str(&format!(", {} being changed", status.pending));
    }
    if !migration.problem.is_empty() {
        text.push_str(&format!("; {}", migration.problem));
    }
    if !migration.skipped.is_empty() {
        // The precision limits the number of skipped entries that are listed, not the characters.
        text.push_str(&format!("; {:.20}", migration.skipped));
    }
    text
}

fn root_key_text(root_key: &RootKeyStatus) -> String {
    let rotating = if root_key.rotating { ", rotating" } else { "" };
    let old_records = match root_key.old_records.as_slice() {
        [] => String::new(),
        members => format!(
            ", older records may be on the disks of {}",
            members.join(", ")
        ),
    };
    let problem = match root_key.problem.as_str() {
        "" => String::new(),
        problem => format!("; {problem}"),
    };

    format!(
        "{}, epoch {}{rotating}{old_records}{problem}",
        root_key.key_id, root_key.epoch
    )
}

/// Formats the members as a table with a header row.
fn member_table(output: &Output, status: &ClusterStatus) -> String {
    const HEADER: [&str; 8] = [
        "Member", "Role", "Voter", "Address", "Version", "Applied", "Lag", "Health",
    ];

    let mut lines: Vec<[String; 8]> = status
        .members
        .iter()
        .map(|member| cells(status, member))
        .collect();
    // Sort by name, because servers list members by ID.
    lines.sort();

    let (header, aligned) = align(HEADER, &lines, " ");
    let mut text = output.paint(Style::FAINT, &format!("  {header}")) + "\n";
    for (cells, line) in lines.iter().zip(aligned) {
        // Highlight the last column unless the member is healthy.
        let [.., health] = cells;
        text.push_str(&match line.strip_suffix(health.as_str()) {
            Some(start) if health != OK => format!("  {start}{}\n", output.paint(BAD, health)),
            _ => format!("  {line}\n"),
        });
    }
    output.fit_table(text, HEADER, &lines)
}

fn number_or_unknown(number: Option<u64>) -> String {
    number.map_or_else(|| "unknown".to_owned(), |number| number.to_string())
}

/// Returns the row of `member` in the table of members.
fn cells(status: &ClusterStatus, member: &MemberStatus) -> [String; 8] {
    let voter = if member.voter { "yes" } else { "no" };
    let health = health_text(status, member);

    [
        member.name.clone(),
        member.role.as_str().to_owned(),
        voter.to_owned(),
        member.address.clone(),
        match member.version.as_str() {
            "" => "unknown".to_owned(),
            version => version.to_owned(),
        },
        number_or_unknown(member.applied),
        number_or_unknown(member.lag),
        health.to_owned(),
    ]
}

/// Returns the most serious problem of `member`, or [`OK`].
fn health_text<'a>(status: &ClusterStatus, member: &'a MemberStatus) -> &'a str {
    if member.absence_cause() == AbsenceCause::HungDisk {
        Phase::DiskHung.as_str()
    } else if !member.reachable {
        "unreachable"
    } else if member.rejects_leader {
        "rejects the leader"
    } else if member.name == status.node && status.directory_lost {
        "directory lost"
    } else if member.disk_full {
        "disk full"
    } else {
        match member.phase.as_str() {
            // A member that is starting reports no phase.
            "" | "ready" => OK,
            phase => phase,
        }
    }
}
