//! `kes cluster site`, which moves the voters between two sites.
//!
//! Normally, one site has all voters, and the nodes of the other site are learners. A *site switch*
//! exchanges these roles while both sites run. After a [takeover](keswick_state_machine::Sites),
//! the nodes of the lost site can rejoin.
//!
//! Each command derives its steps from the current state, so it can be repeated after an
//! interruption.

pub(crate) mod args;
mod former_data;
mod rejoin;
mod switch;
mod takeover;

use std::cell::RefCell;
use std::path::Path;
use std::time::{Duration, Instant};

use keswick_base::text::printable::escape_lines_for_display;
use keswick_client::Client;
use keswick_config::{self as config, ClusterConfig};
use keswick_wire::cluster::{ClusterHealth, ClusterStatus, MemberStatus};
use serde_json::json;

use self::args::{PlanFlags, SiteCommand};
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::{Output, print_stderr};
use crate::terminal::question::confirm;
use crate::unchecked::OrReport as _;

tokio::task_local! {
    /// Lines that the command has printed so far. Only set with `--json`.
    static MESSAGES: RefCell<Vec<String>>;
}

/// Runs `kes cluster site`.
pub(super) async fn run(command: &SiteCommand) -> Result<(), Failure> {
    let flags = match command {
        SiteCommand::Switch(args) => &args.plan,
        SiteCommand::TakeOver(args) => &args.plan,
        SiteCommand::Rejoin(args) => &args.plan,
        SiteCommand::EndTakeover(args) => &args.plan,
    };
    if !flags.json {
        return perform(command).await;
    }

    // With `--json`, `print_text` collects the command's lines in `MESSAGES` for the result.
    let collect = async {
        perform(command)
            .await
            .map(|()| MESSAGES.with(RefCell::take))
    };
    let messages = MESSAGES.scope(RefCell::default(), collect).await?;
    Output::detect().print_json(
        &json!({ "dry_run": flags.dry_run, "messages": messages }),
        false,
    )
}

async fn perform(command: &SiteCommand) -> Result<(), Failure> {
    match command {
        SiteCommand::Switch(args) => Box::pin(switch::run(args)).await,
        SiteCommand::TakeOver(args) => Box::pin(takeover::begin(args)).await,
        SiteCommand::Rejoin(args) => Box::pin(rejoin::run(args)).await,
        SiteCommand::EndTakeover(args) => Box::pin(takeover::end(args)).await,
    }
}

impl PlanFlags {
    /// Prints the `steps` of a plan. Returns `true` if they are to be carried out, and `false` for
    /// a dry run. Fails unless `action`, which sums up the plan, is confirmed despite its `risk`.
    async fn confirm(&self, steps: &[String], action: &str, risk: &str) -> Result<bool, Failure> {
        let steps = (1..)
            .zip(steps)
            .map(|(number, step)| format!("  {number}. {step}\n"));
        print_line(&format!("Plan:\n{}", steps.collect::<String>()))?;

        if !self.dry_run {
            confirm(action, risk, self.yes).await?;
        }
        Ok(!self.dry_run)
    }
}

fn print_line(line: &str) -> Result<(), Failure> {
    print_text(&format!("{}\n", escape_lines_for_display(line)))
}

/// Prints `text` for the operator. With `--json`, standard output is kept for the result, so the
/// text goes to standard error, and its lines are also added to `MESSAGES`.
fn print_text(text: &str) -> Result<(), Failure> {
    let collected = MESSAGES.try_with(|messages| {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        messages.borrow_mut().extend(lines.map(str::to_owned));
        print_stderr(text);
    });

    // `MESSAGES` is not set without `--json`.
    collected.or_else(|_| Output::detect().print(text))
}

/// Returns the status of the cluster. Fails without a quorum, because the status may then be
/// outdated.
async fn current_status(client: &Client) -> Result<ClusterStatus, Failure> {
    let status = client
        .cluster_status()
        .await
        .or_failure("failed to get the members of the cluster: ")?;
    if !has_quorum(&status) {
        return Err(Failure::Refused(format!(
            "{} reports '{}'; use a server that has a quorum, or see deploy/two-sites.md",
            status.node,
            status.health.as_str()
        )));
    }
    Ok(status)
}

/// Returns the members, or an empty list after printing why the status is unavailable. If the
/// cluster uses sites, waits briefly for the site of a new voter, which the leader records with a
/// delay.
pub(super) async fn members_with_sites(client: &Client) -> Vec<MemberStatus> {
    let deadline = Instant::now() + Duration::from_secs(5);
    loop {
        let members = client
            .cluster_status()
            .await
            .or_report("the voters")
            .unwrap_or_default()
            .members;
        let has_sites = members.iter().any(|member| !member.site.is_empty());
        let has_voter_without_site = members
            .iter()
            .any(|member| member.voter && member.site.is_empty());
        if !has_sites || !has_voter_without_site || Instant::now() > deadline {
            return members;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the error for a member that rejects the leader, because it has changes that the leader
/// lacks. That happens if the member was unreachable during a forced takeover, and had newer data
/// than the node that took over.
fn rejected_leader(member: &MemberStatus) -> Failure {
    Failure::Refused(format!(
        "{} rejects the leader, and may have keys that the cluster lacks; {}",
        member.name,
        advice_after_rejection(member)
    ))
}

/// Returns what to do about a `member` that rejects the leader. If a takeover is the cause, the
/// member is always a learner with a site. Any other member gets the advice for a node that was
/// started with an old disk.
pub(super) fn advice_after_rejection(member: &MemberStatus) -> &'static str {
    if member.voter || member.site.is_empty() {
        "see 'An old disk' in repair/recovery.md"
    } else {
        "stop it, and run 'kes cluster site rejoin' on its host"
    }
}

fn has_quorum(status: &ClusterStatus) -> bool {
    !status.leader.is_empty()
        && !matches!(
            status.health,
            ClusterHealth::NoQuorum | ClusterHealth::NotAMember
        )
}

/// Reads the section `cluster` of the configuration at `path`. Fails unless it names a site.
fn config_with_site(path: &Path) -> Result<ClusterConfig, Failure> {
    let config = config::load(path).map_err(|error| Failure::Refused(error.to_string()))?;
    config
        .cluster
        .filter(|cluster| !cluster.site.is_empty())
        .ok_or_else(|| {
            Failure::Refused(format!(
                "'{}' has no `cluster.site`; for a cluster without sites, see repair/recovery.md",
                path.display()
            ))
        })
}
