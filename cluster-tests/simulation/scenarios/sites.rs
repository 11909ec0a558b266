//! Scenarios with two sites: planned switches during faults, and takeovers.

use std::collections::BTreeSet;

use keswick_base::name::KeyName;
use keswick_base::phase::Phase;
use keswick_keystore::{KeyStore as _, StoreError};
use keswick_storage::{LogId, NodeId};
use openraft::async_runtime::WatchReceiver as _;

use super::members::{interrupt, restart_some};
use super::takeover_steps::{prepare, start};
use super::{STEP_LIMIT, create, quiesce};
use crate::cluster::{Cluster, NEVER};
use crate::harness::random::rng::Rng;
use crate::invariants::Invariant;
use crate::node::{Server, name_of};
use crate::operator::{Operator, expect_service, repeat};
use crate::plan::Fault;
use crate::report::{count, fail};
use crate::world::network::{self, LinkQuality};
use crate::world::timeline::{Millis, SECOND, now};
use crate::{faults, trace};

const EAST: &str = "east";
const WEST: &str = "west";

/// Time within which a switch must complete on a cluster without faults.
const SWITCH_LIMIT: Millis = 120 * SECOND;

/// Faults that may begin at any step of a switch.
const FAULTS: &[Fault] = &[
    Fault::Kill,
    Fault::Stop,
    Fault::PowerCutDuringWrite,
    Fault::Pause,
    Fault::Partition,
    Fault::BadLinks,
    Fault::SlowDisk,
    Fault::Snapshot,
];

/// One request of a switch, with the index of the member.
#[derive(Clone, Copy, Debug)]
enum Step {
    Promote(usize),
    TransferLeadership(usize),
    Demote(usize),
}

impl Step {
    async fn perform(self, server: &Server) -> Result<(), String> {
        let performed = match self {
            Self::Promote(node) => server.admin.promote(&name_of(node), false).await,
            Self::TransferLeadership(node) => {
                server.admin.transfer_leadership(&name_of(node)).await
            }
            Self::Demote(node) => server.admin.demote(&name_of(node)).await,
        };
        performed.map_err(|error| format!("{self:?}: {error}"))
    }
}

/// Splits the nodes into two sites, switches back and forth during faults, and lets one site take over.
pub(super) fn play(cluster: &mut Cluster, operator: &mut Operator, rng: &mut Rng) {
    let nodes = cluster.nodes.len();
    for node in 0..nodes {
        cluster.nodes[node].site = if node < nodes / 2 { WEST } else { EAST };
        cluster.kill(node, 0);
    }
    repeat(cluster, STEP_LIMIT, |cluster| {
        cluster.call(0, STEP_LIMIT, async |server| {
            drop(server.admin.raise_level().await);
        });
        let is_recorded = cluster.observer.state().sites().labels.len() == nodes;
        if is_recorded {
            Ok(())
        } else {
            Err("the sites are not recorded".to_owned())
        }
    });

    for site in [EAST, WEST, EAST] {
        for _ in 0..rng.below(nodes + 2) {
            if let Some(step) = next_step(cluster, site) {
                perform_during_fault(cluster, operator, step, rng);
            }
        }
        cluster.end_faults();
        operator.wait_for_commands(cluster);
        switch(cluster, site);
    }

    abandon_takeover(cluster, rng);
    quiesce(cluster);

    lose_first_site(cluster, rng);
    take_over(cluster, rng, true);
    let at = members_of(cluster, WEST)[0];
    end_takeover(cluster, at);

    cluster.clients.interval = Some(cluster.setup.request_interval);
    return_first_site(cluster, rng);
    operator.restore_health(cluster);
}

fn members_of(cluster: &Cluster, site: &str) -> Vec<usize> {
    cluster
        .nodes
        .iter()
        .filter(|node| node.site == site)
        .map(|node| node.index)
        .collect()
}

/// Returns the next step of `kes cluster site switch`, or `None` if `site` has all voters.
fn next_step(cluster: &Cluster, site: &str) -> Option<Step> {
    if cluster.members().len() != cluster.nodes.len() {
        let details = format_args!("only the nodes {:?} are members", cluster.members());
        fail(Invariant::SitesKeepTheirMembers, details);
    }

    let voters = cluster
        .observer
        .membership()
        .voter_ids()
        .collect::<BTreeSet<_>>();
    let is_voter = |node: &usize| {
        cluster.nodes[*node]
            .id
            .is_some_and(|id| voters.contains(&id))
    };
    let (own, others): (Vec<_>, Vec<_>) =
        (0..cluster.nodes.len()).partition(|node| cluster.nodes[*node].site == site);
    let leads = cluster.leader().is_some_and(|leader| own.contains(&leader));

    let promotion = own
        .iter()
        .copied()
        .find(|node| !is_voter(node))
        .map(Step::Promote);
    promotion
        .or((!leads).then_some(Step::TransferLeadership(own[0])))
        .or(others.into_iter().find(is_voter).map(Step::Demote))
}

fn perform_during_fault(cluster: &mut Cluster, operator: &mut Operator, step: Step, rng: &mut Rng) {
    trace::event(format_args!("{step:?} during a fault"));
    let at = rng.below(cluster.nodes.len());
    let command = async move |server: std::rc::Rc<Server>| drop(step.perform(&server).await);
    if rng.chance(50) {
        cluster.end_faults();
        return interrupt(cluster, operator, at, rng, command);
    }
    operator.start_command(cluster, at, command);
    cluster.run_for(rng.within(0..300));
    faults::inject(cluster, operator, *rng.pick(FAULTS), rng);
    cluster.run_for(rng.within(0..4 * SECOND));
}

/// Makes the members of `site` the only voters, with 80 ms for a round trip between the sites.
fn switch(cluster: &mut Cluster, site: &str) {
    let west = members_of(cluster, WEST);
    network::set_quality(&LinkQuality::reliable(40..45), |from, to| {
        west.contains(&from) != west.contains(&to)
    });
    repeat(cluster, SWITCH_LIMIT, |cluster| {
        let Some(step) = next_step(cluster, site) else {
            return Ok(());
        };
        cluster
            .call(0, STEP_LIMIT, async move |server| {
                step.perform(&server).await
            })
            .ok_or("no response")??;
        Err(format!("{step:?} was not the last step"))
    });
    count("switches to another site");
    expect_service(cluster);
}

fn lose_first_site(cluster: &mut Cluster, rng: &mut Rng) {
    for node in members_of(cluster, EAST) {
        cluster.cut_power(node, NEVER);
    }
    cluster.run_for(rng.within(SECOND..10 * SECOND));
}

/// Starts those of the `nodes` that are stopped, and waits until all of them run.
fn bring_back(cluster: &mut Cluster, nodes: &[usize]) {
    for &node in nodes {
        cluster.nodes[node].starts_at = now();
    }
    let all_run = cluster.run_until(STEP_LIMIT, |cluster| {
        nodes
            .iter()
            .all(|node| cluster.nodes[*node].server().is_some())
    });
    require(all_run, "the nodes start");
    cluster.run_for(SECOND);
}

fn require(holds: bool, expected: &str) {
    if !holds {
        fail(
            Invariant::SitesKeepTheirMembers,
            format_args!("expected that {expected}"),
        );
    }
}

/// Returns the last log entry and the index of each node of the second site, the newest first.
fn logs_of_second_site(cluster: &Cluster) -> Vec<(Option<LogId>, usize)> {
    let mut logs = members_of(cluster, WEST)
        .into_iter()
        .map(|node| {
            let server = cluster.nodes[node].server().expect("a running node");
            let metrics = server.raft.local().consensus().data_metrics();
            (metrics.borrow_watched().last_log, node)
        })
        .collect::<Vec<_>>();
    logs.sort_by(|one, other| other.cmp(one));
    logs
}

/// Lets the first site return before or after a takeover is prepared. It must keep its voters.
fn abandon_takeover(cluster: &mut Cluster, rng: &mut Rng) {
    lose_first_site(cluster, rng);
    let (east, node) = (members_of(cluster, EAST), logs_of_second_site(cluster)[0].1);
    if rng.chance(30) {
        bring_back(cluster, &east);
        require(
            prepare(cluster, node, false).is_err(),
            "a running site prevents a takeover",
        );
    } else {
        let prepared = prepare(cluster, node, rng.chance(50)).expect("no objection");
        bring_back(cluster, &east[..=rng.below(east.len())]);
        cluster.run_for(rng.within(0..10 * SECOND));
        require(
            !start(cluster, node, prepared),
            "a site that has returned cancels the takeover",
        );
    }
    bring_back(cluster, &[&east[..], &[node]].concat());
    count("abandoned takeovers");
    switch(cluster, EAST);
}

/// May force a takeover while the node with the newest log is silent. Returns whether it was carried out, which ends the run.
fn take_over_without_newest(cluster: &mut Cluster, rng: &mut Rng) -> bool {
    let logs = logs_of_second_site(cluster);
    let [(newest, silent), (older, node), ..] = logs[..] else {
        return false;
    };
    if newest == older || rng.chance(30) {
        return false;
    }

    count("takeovers without the newest log");
    cluster.kill(silent, NEVER);
    let prepared = prepare(cluster, node, true).expect("no objection");
    if rng.chance(50) {
        bring_back(cluster, &[silent]);
        require(
            !start(cluster, node, prepared),
            "a member with newer data cancels the takeover",
        );
        bring_back(cluster, &[node]);
        return false;
    }

    require(
        start(cluster, node, prepared),
        "a forced takeover needs no silent member",
    );
    if rng.chance(50) {
        end_takeover(cluster, node);
    }

    bring_back(cluster, &[node, silent]);
    cluster.run_for(20 * SECOND);
    let server = cluster.nodes[node].server().expect("a running node");
    require(
        server.raft.phase() == Some(Phase::Ready),
        "a member with newer data does not stop the cluster",
    );
    true
}

/// Takes over on the node of the second site that has the newest log. Another member may be silent, and return after any
/// step. With `may_end`, that includes the end of the takeover.
fn take_over(cluster: &mut Cluster, rng: &mut Rng, may_end: bool) {
    let (west, logs) = (members_of(cluster, WEST), logs_of_second_site(cluster));
    let (newest, returns_after) = (logs[0].1, rng.below(4));
    let silent = Vec::from_iter(
        logs.get(1)
            .map(|(_, node)| *node)
            .filter(|_| returns_after > 0),
    );
    let site: BTreeSet<NodeId> = west
        .iter()
        .filter_map(|node| cluster.nodes[*node].id)
        .collect();

    for &node in &silent {
        cluster.kill(node, NEVER);
        require(
            prepare(cluster, newest, false).is_err(),
            "a silent member prevents a takeover",
        );
    }

    let prepared = prepare(cluster, newest, !silent.is_empty()).expect("no objection");
    if returns_after == 1 {
        bring_back(cluster, &silent);
    }
    require(
        start(cluster, newest, prepared),
        "the second site takes over",
    );
    if returns_after == 3 && may_end {
        end_takeover(cluster, newest);
    }

    bring_back(cluster, &silent);
    cluster.run_for(rng.within(0..8 * SECOND));
    restart_some(cluster, rng);

    repeat(cluster, STEP_LIMIT, |cluster| {
        west.iter().try_for_each(|node| {
            let server = cluster.nodes[*node]
                .server()
                .ok_or("a node is not running")?;
            let view = server.raft.local().view();
            let voters: BTreeSet<NodeId> = view.voters().map(|voter| voter.id).collect();
            let is_done =
                voters == site && view.members.len() == site.len() && view.leader.is_some();
            if is_done {
                Ok(())
            } else {
                Err(format!("node{node} is not a voter of the second site"))
            }
        })
    });
    count("takeovers");
}

fn end_takeover(cluster: &mut Cluster, at: usize) {
    repeat(cluster, STEP_LIMIT, |cluster| {
        let ended = cluster.call(at, STEP_LIMIT, async |server| {
            server.admin.end_takeover().await
        });
        ended
            .ok_or("no response")?
            .map_err(|error| error.to_string())
    });
}

/// Starts the nodes of the first site with their old data, one at a time. Each must learn that it is excluded.
fn return_first_site(cluster: &mut Cluster, rng: &mut Rng) {
    for node in members_of(cluster, EAST) {
        cluster.nodes[node].starts_at = now() + rng.within(0..SECOND);
        repeat(cluster, STEP_LIMIT, |cluster| {
            let server = cluster.nodes[node].server();
            let is_excluded = server.is_some_and(|server| server.raft.recovery().is_excluded());
            if is_excluded {
                Ok(())
            } else {
                Err(format!("node{node} is not excluded"))
            }
        });
    }
}

/// Lets the second site take over while it lacks keys of the first. This ends a run, because only a merge of snapshot files would
/// bring these keys back.
pub(crate) fn takeover_with_lost_keys(cluster: &mut Cluster, rng: &mut Rng) {
    switch(cluster, EAST);
    let (east, west) = (members_of(cluster, EAST), members_of(cluster, WEST));

    // Cut the nodes of the second site off one after the other, so that their logs differ.
    for (number, node) in west.iter().enumerate() {
        repeat(cluster, STEP_LIMIT, |cluster| {
            create(cluster, east[0], &format!("before-{number}"), b"first site")
        });
        cluster.run_for(rng.within(0..100));
        let cut = &west[..=number];
        trace::event(format_args!("node{node} is cut off from the first site"));
        network::partition(|from, to| {
            (cut.contains(&from) && east.contains(&to))
                || (cut.contains(&to) && east.contains(&from))
        });
    }

    cluster.run_for(SECOND);
    repeat(cluster, STEP_LIMIT, |cluster| {
        create(cluster, east[0], "lost", b"first site")
    });

    cluster.observer.has_old_majority = true;
    lose_first_site(cluster, rng);
    if take_over_without_newest(cluster, rng) {
        return;
    }
    take_over(cluster, rng, false);

    network::partition(|_, _| false);
    return_first_site(cluster, rng);

    for &node in &west {
        let read = cluster.call(node, STEP_LIMIT, async |server| {
            server
                .store
                .get(KeyName::parse("lost").expect("a name"))
                .await
                .map(drop)
        });
        let created = create(cluster, node, "lost", b"second site");
        if !matches!(read, Some(Err(StoreError::Unavailable { .. }))) || created.is_ok() {
            fail(
                Invariant::LostKeysAreNotReplaced,
                format_args!("node{node} reads {read:?}, and creates {created:?}"),
            );
        }
    }

    end_takeover(cluster, west[0]);
    for &node in &west {
        repeat(cluster, STEP_LIMIT, |cluster| {
            create(cluster, node, "lost", b"second site")
        });
    }
}
