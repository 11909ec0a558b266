//! `kes cluster recover`, which inspects a stopped node's data directory and can turn the node into
//! a single-member cluster.
//!
//! This is the way out after a cluster has lost the majority of its voters for good. The operator
//! inspects each remaining node, and repeats the command with `--alone` on the one with the latest
//! data.

use std::path::Path;

use keswick_node::{RecoveryMode, RecoveryPreview, recover};
use serde::Serialize;

use super::args::RecoverArgs;
use super::{json_text, required_config, rows};
use crate::args::positional::Arguments;
use crate::failure::Failure;
use crate::runtime::block_on;
use crate::terminal::output::{Output, print_labeled_error};

/// JSON report on a stopped node's data directory.
#[derive(Serialize)]
struct Report<'a> {
    name: &'a str,
    node_id: String,
    cluster_id: String,
    last_entry: LastRaftEntry,
    /// Time at which the node's database was last modified, in RFC 3339. Empty if it is unknown.
    written: String,
    keys: usize,
    /// Whether the keys are in an external keystore.
    keys_elsewhere: bool,
    policies: usize,
    identities: usize,
    other_members: Vec<&'a str>,
    /// Path of the node's previous database, if this command has made the node the only member.
    #[serde(skip_serializing_if = "Option::is_none")]
    former_database: Option<&'a Path>,
    /// Descriptions of the corrupted files and of what is missing because of them.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    damage: &'a [String],
}

/// A node's last Raft log entry. The node with the highest term, and then the highest index, is the
/// most up to date.
#[derive(Serialize)]
struct LastRaftEntry {
    term: u64,
    index: u64,
}

/// Runs `kes cluster recover`.
pub(super) fn run(args: &RecoverArgs) -> Result<(), Failure> {
    const COMMAND: &str = "kes cluster recover";

    Arguments::new(COMMAND, &args.rest).finish()?;
    let config = required_config(COMMAND, args.config.as_deref())?;
    let recovery = match (args.alone, args.force) {
        (true, true) => RecoveryMode::ForceSingleNode,
        (true, false) => RecoveryMode::SingleNode,
        (false, _) => RecoveryMode::Inspect,
    };

    block_on(async {
        let node = Box::pin(recover(config, args.data.as_deref(), recovery))
            .await
            .map_err(|error| Failure::Refused(error.to_string()))?;

        // Print the report first, because the recovery may have taken effect even if saving the
        // snapshot file fails.
        print_report(&node, args.json)?;
        if let Some(path) = &args.save {
            node.save(path)
                .map_err(|error| Failure::Refused(error.to_string()))?;
        }
        Ok(())
    })
}

/// Prints the report on standard output, and the warnings on standard error.
fn print_report(node: &RecoveryPreview, json: bool) -> Result<(), Failure> {
    let output = Output::detect().with_json(json);
    let text = if output.terminal {
        report_text(&output, node)
    } else {
        json_text(&output, &report(node))?
    };
    output.print(&text)?;

    for damage in &node.damage {
        print_labeled_error("WARNING:", damage);
    }
    if node.is_repeated {
        print_labeled_error(
            "WARNING:",
            "this node was recovered before, and is still the only member of its cluster; nothing \
             was changed",
        );
    }

    // `replaced` is set if this command has made the node the only member.
    if node.replaced.is_some() && !node.former_cluster.others.is_empty() {
        let others = other_member_names(node).join(", ");
        print_labeled_error(
            "WARNING:",
            &format!(
                "do not start {others} with their former data, and keep that data until you are \
                 sure that no key is missing"
            ),
        );
    }

    Ok(())
}

fn other_member_names(node: &RecoveryPreview) -> Vec<&str> {
    node.former_cluster
        .others
        .iter()
        .map(|(_, member, _)| member.name.as_str())
        .collect()
}

fn report(node: &RecoveryPreview) -> Report<'_> {
    let counts = node.state.counts();
    let cluster_id = node.state.cluster_id().map(|id| id.to_string());
    Report {
        name: &node.former_cluster.member.name,
        node_id: format!("{:016x}", node.id),
        cluster_id: cluster_id.unwrap_or_default(),
        last_entry: LastRaftEntry {
            term: node.former_cluster.last.leader_id.term,
            index: node.former_cluster.last.index,
        },
        written: node.written.map_or_else(String::new, |at| at.to_rfc3339()),
        keys: counts.keys,
        keys_elsewhere: node.state.keys_elsewhere(),
        policies: counts.policies,
        identities: counts.identities,
        other_members: other_member_names(node),
        former_database: node.replaced.as_deref(),
        damage: &node.damage,
    }
}

fn report_text(output: &Output, node: &RecoveryPreview) -> String {
    let report = report(node);
    let LastRaftEntry { term, index } = report.last_entry;
    let keys = if report.keys_elsewhere {
        "in the external keystore".to_owned()
    } else {
        report.keys.to_string()
    };

    let mut values = vec![
        ("Node", report.name.to_owned()),
        ("Cluster", report.cluster_id),
        ("Last entry", format!("term {term}, entry {index}")),
        ("Written", report.written),
        ("Keys", keys),
        ("Policies", report.policies.to_string()),
        ("Identities", report.identities.to_string()),
        ("Other members", report.other_members.join(", ")),
    ];

    let next_steps = match report.former_database {
        Some(path) => {
            values.push(("Former data", path.display().to_string()));
            "This node is now the only member of its cluster. Start it, start the others with \
             empty data\n\
             directories, and add each with 'kes cluster join'.\n"
        }
        None if node.is_repeated => {
            "Start this node, start the others with empty data directories, and add each with 'kes \
             cluster join'.\n"
        }
        None => {
            "Run this on each node that still has data. The one with the highest last entry has \
             the latest data;\n\
             compare the term first. With '--alone', it continues as the only member: changes made \
             after its\n\
             last entry are lost, and what was deleted or revoked after that entry is back.\n"
        }
    };
    format!("{}\n{next_steps}", rows(output, &values))
}
