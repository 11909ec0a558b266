//! `kes cluster site switch`: promotes the members of a [site](keswick_state_machine::Sites),
//! transfers leadership there, and demotes all other members.
//!
//! The plan is computed again from the cluster's status before each step, so an interrupted switch
//! can be repeated.

use std::fmt;
use std::time::Duration;

use keswick_base::phase::Phase;
use keswick_base::text::quoting::quote;
use keswick_client::wait::NotYet;
use keswick_client::{Client, ClientError};
use keswick_wire::cluster::{ClusterStatus, MemberStatus};

use super::args::SwitchArgs;
use super::{current_status, has_quorum, print_line};
use crate::args::positional::Arguments;
use crate::cluster::members::warn_about_voters;
use crate::connect;
use crate::failure::Failure;
use crate::wait::wait_until;

/// Time within which each step must succeed. A step is repeated during an election or another
/// membership change.
const STEP_TIMEOUT: Duration = Duration::from_secs(3 * 60);

/// One request of a switch, with the name of the member.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Step {
    Promote(String),
    TransferLeadership(String),
    Demote(String),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Promote(name) => write!(f, "make {name} a voter"),
            Self::TransferLeadership(name) => write!(f, "make {name} the leader"),
            Self::Demote(name) => write!(f, "make {name} a learner"),
        }
    }
}

pub(super) async fn run(args: &SwitchArgs) -> Result<(), Failure> {
    let mut arguments = Arguments::new("kes cluster site switch", &args.plan.rest);
    let site = arguments.required("site")?;
    arguments.finish()?;

    let client = connect::connect(&args.connection)?.client;
    let status = current_status(&client).await?;

    let steps = remaining_steps(&status, site).map_err(Failure::Refused)?;
    if !steps.is_empty() {
        check_ready(&status, site)?;
        let plan = steps.iter().map(Step::to_string).collect::<Vec<_>>();
        if !args
            .plan
            .confirm(
                &plan,
                &format!("switch to site {site}"),
                "that changes which members vote",
            )
            .await?
        {
            return Ok(());
        }

        let next_step = async || perform_next_step(&client, site).await;
        while let Some(step) = Box::pin(wait_until("Switching", STEP_TIMEOUT, next_step)).await? {
            print_line(&format!("Done: {step}"))?;
        }
    }

    warn_about_voters(&client, /* removed */ &[]).await;
    print_line(&format!("Site {site} has all voters."))
}

/// Performs the step that the current status calls for, and returns it. Returns `None` if the
/// switch is complete.
async fn perform_next_step(client: &Client, site: &str) -> Result<Option<Step>, NotYet> {
    let status = client.cluster_status().await?;
    if !has_quorum(&status) {
        return Err(NotYet::Pending(format!("{} has no quorum", status.node)));
    }

    let steps = remaining_steps(&status, site).map_err(NotYet::Pending)?;
    let Some(step) = steps.into_iter().next() else {
        return Ok(None);
    };

    let result = match &step {
        Step::Promote(name) => client.promote_member(name, false).await,
        Step::TransferLeadership(name) => client.transfer_leadership(name).await,
        Step::Demote(name) => client.demote_member(name).await,
    };
    match result {
        Ok(()) => Ok(Some(step)),
        // The leader may have changed since the status, or an interrupted step may still be in
        // progress.
        Err(error @ ClientError::Api { status: 409, .. }) => {
            Err(NotYet::Pending(format!("failed to {step}: {error}")))
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns the steps after which the members of `site` are the only voters, or an error message if
/// the site has no member.
fn remaining_steps(status: &ClusterStatus, site: &str) -> Result<Vec<Step>, String> {
    let mut members = Vec::from_iter(&status.members);
    members.sort_by_key(|member| &member.name);
    let (site_members, other_members): (Vec<_>, Vec<_>) = members
        .into_iter()
        // Members without a site have the empty string, which an empty argument must not select.
        .partition(|member| !site.is_empty() && member.site == site);
    // Prefer a ready member as the leader. Fall back to any member, so that only a site without
    // members is an error here. `check_ready` reports members that are not ready.
    let Some(next_leader) = site_members
        .iter()
        .find(|member| is_ready(member))
        .or(site_members.first())
    else {
        return Err(format!(
            "no member has the site {}; see 'kes cluster status'",
            quote(site)
        ));
    };

    let learners = site_members.iter().filter(|member| !member.voter);
    let mut steps = learners
        .map(|member| Step::Promote(member.name.clone()))
        .collect::<Vec<_>>();
    if site_members
        .iter()
        .all(|member| member.name != status.leader)
    {
        steps.push(Step::TransferLeadership(next_leader.name.clone()));
    }

    let voters = other_members.iter().filter(|member| member.voter);
    steps.extend(voters.map(|member| Step::Demote(member.name.clone())));
    Ok(steps)
}

fn is_ready(member: &MemberStatus) -> bool {
    member.reachable && !member.disk_full && member.phase == Phase::Ready.as_str()
}

/// Checks that all future voters are ready, so that the switch doesn't stop halfway.
fn check_ready(status: &ClusterStatus, site: &str) -> Result<(), Failure> {
    let unready = status
        .members
        .iter()
        .find(|member| member.site == site && !is_ready(member));
    match unready {
        None => Ok(()),
        Some(member) => Err(Failure::Refused(format!(
            "{} of site {site} is not ready; start it or remove it, and repeat this command",
            member.name
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a status of the members `a1`, `a2`, `b1` and `b2` of the sites `a` and `b`.
    fn status(voters: &str, leader: &str) -> ClusterStatus {
        let member = |name: &str| MemberStatus {
            name: name.to_owned(),
            site: name[..1].to_owned(),
            voter: voters.contains(name),
            reachable: true,
            phase: "ready".to_owned(),
            ..MemberStatus::default()
        };
        ClusterStatus {
            leader: leader.to_owned(),
            members: ["b2", "a1", "b1", "a2"].map(member).to_vec(),
            ..ClusterStatus::default()
        }
    }

    #[test]
    fn an_interrupted_switch_continues_with_the_remaining_steps() {
        let all = [
            Step::Promote("b1".to_owned()),
            Step::Promote("b2".to_owned()),
            Step::TransferLeadership("b1".to_owned()),
            Step::Demote("a1".to_owned()),
            Step::Demote("a2".to_owned()),
        ];
        // The voters and the leader before each of the steps, and after the last one.
        let states = [
            ("a1 a2", "a1"),
            ("a1 a2 b1", "a1"),
            ("a1 a2 b1 b2", "a2"),
            ("a1 a2 b1 b2", "b2"),
            ("a2 b1 b2", "b1"),
            ("b1 b2", "b1"),
        ];
        for (done, (voters, leader)) in states.into_iter().enumerate() {
            let steps = remaining_steps(&status(voters, leader), "b");
            assert_eq!(steps.expect("steps"), all[done..], "{voters}");
        }
        assert!(remaining_steps(&status("a1", "a1"), "c").is_err());
    }
}
