//! Situations that begin with a healthy cluster: lost, old and corrupted disks, rival leaders, a recovery.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::rc::Rc;

use keswick_base::name::KeyName;
use keswick_base::secret::{Key256, SecretBytes};
use keswick_keystore::{KeyStore as _, StoreError};
use keswick_raft::{StoredClusterInfo, Survivors, recover_node};
use keswick_storage::{DataDirCopy, LogId, Storage};

use crate::cluster::{Cluster, NEVER};
use crate::faults::compact_log;
use crate::harness::random::rng::Rng;
use crate::invariants::Invariant;
use crate::node::{JOIN_SECRET, Server, name_of};
use crate::operator::{Operator, check_service, expect_service, repeat};
use crate::plan::{NEW_RELEASE, OLD_RELEASE, Scenario};
use crate::report::fail;
use crate::world::files::DiskImage;
use crate::world::timeline::{Millis, ProcessId, SECOND, now};
use crate::world::{disk, grpc, network};
use crate::{slow_cluster, timed_faults, trace};

mod full_disks;
mod members;
pub(crate) mod sites;
mod takeover_steps;
mod without_quorum;

/// Time within which one step of a scenario must complete.
pub(crate) const STEP_LIMIT: Millis = 30 * SECOND;

pub(crate) fn play(
    cluster: &mut Cluster,
    operator: &mut Operator,
    scenario: Scenario,
    rng: &mut Rng,
) {
    operator.restore_health(cluster);
    let node = rng.below(cluster.nodes.len());
    trace::event(format_args!("{scenario:?}: node{node}"));

    match scenario {
        Scenario::Idle => idle(cluster, rng),
        Scenario::UnreachableLeader => members::unreachable_leader(cluster),
        Scenario::RestartsDuringMemberChanges => {
            members::restarts_during_member_changes(cluster, operator, rng);
        }
        Scenario::RestartsDuringRecovery => {
            members::restarts_during_recovery(cluster, operator, node, rng);
        }
        Scenario::ReadsWithoutQuorum => without_quorum::play(cluster, operator, node, rng),
        Scenario::TwoSites => sites::play(cluster, operator, rng),
        Scenario::FullDisks => full_disks::play(cluster, operator, rng),
        Scenario::ConnectedMajority => connected_majority(cluster, node, rng),
        Scenario::LostDisk => {
            cluster.replace_disk(node, &DiskImage::EMPTY, rng.within(0..5 * SECOND));
        }
        Scenario::OldDisk => old_disk(cluster, node, rng),
        Scenario::CorruptedDatabase => corrupted_database(cluster, node, rng),
        Scenario::OutdatedMember => outdated_member(cluster, operator, node),
        Scenario::RivalLeaders => rival_leaders(cluster, operator, rng),
        Scenario::Recovery => recovery(cluster, operator, rng),
        Scenario::InterruptedJoin => interrupted_join(cluster, operator, node, rng),
        Scenario::InterruptedRemoval => interrupted_removal(cluster, operator, node, rng),
        Scenario::SlowCluster => slow_cluster::play(cluster, rng),
        Scenario::PowerCutAfterDeletion => timed_faults::power_cut_after_deletion(cluster, rng),
        Scenario::PauseBeforeFirstMessage => timed_faults::pause_before_first_message(cluster, rng),
        Scenario::LateCopiesOfRejectedRequests => {
            timed_faults::late_copies_of_rejected_requests(cluster, rng);
        }
        Scenario::SnapshotsDuringPendingPurge => {
            timed_faults::snapshots_during_pending_purge(cluster, rng);
        }
        Scenario::LaggingMemberWithHigherVote => {
            timed_faults::lagging_member_with_higher_vote(cluster, rng);
        }
    }

    cluster.clients.interval = Some(cluster.setup.request_interval);
}

/// Stops the clients, and waits until all running nodes have applied the same log.
pub(crate) fn quiesce(cluster: &mut Cluster) {
    cluster.clients.interval = None;
    repeat(cluster, STEP_LIMIT, |cluster| {
        let views: Vec<_> = cluster
            .nodes
            .iter()
            .filter_map(|node| Some(node.server()?.raft.local().view()))
            .collect();
        let last = views.iter().map(|view| view.last_log_index).max();
        if cluster.clients.are_done() && views.iter().all(|view| Some(view.applied_index) == last) {
            Ok(())
        } else {
            Err("requests are in progress, or the nodes have different logs".to_owned())
        }
    });
}

fn leader_and_term(cluster: &Cluster) -> Option<(usize, u64)> {
    let leader = cluster.leader()?;
    Some((
        leader,
        cluster.nodes[leader].server()?.raft.local().view().term,
    ))
}

/// Kills the leader of a new cluster as soon as the cluster has its ID.
pub(crate) fn kill_founding_leader(cluster: &mut Cluster) {
    cluster.run_until(STEP_LIMIT, |cluster| {
        cluster.observer.state().cluster_id().is_some()
    });
    if cluster.observer.state().level() != OLD_RELEASE {
        fail(
            Invariant::NewClustersHaveTheirLevel,
            "the cluster has an ID, but not its level",
        );
    }
    if let Some(leader) = cluster.leader() {
        cluster.kill(leader, NEVER);
        cluster.run_until(STEP_LIMIT, |cluster| cluster.leader().is_some());
        cluster.nodes[leader].starts_at = now();
    }
}

fn idle(cluster: &mut Cluster, rng: &mut Rng) {
    cluster.clients.interval = None;
    // Leadership may still be transferred because of an earlier fault.
    cluster.run_for(15 * SECOND);
    let before = leader_and_term(cluster);
    if cluster.run_until(rng.within(30 * SECOND..300 * SECOND), |cluster| {
        leader_and_term(cluster) != before
    }) {
        fail(
            Invariant::LeaderIsStable,
            format_args!("the leader and its term were {before:?}"),
        );
    }
}

/// Cuts links in both directions, but leaves a majority whose nodes all reach each other. The cluster must keep
/// accepting changes without waiting for the partition to end.
///
/// Half of the time, random links are cut. Otherwise the leader is outside of the majority and reaches only one of its
/// nodes, which votes for no other candidate until the leader steps down.
fn connected_majority(cluster: &mut Cluster, random_node: usize, rng: &mut Rng) {
    let nodes = cluster.nodes.len();
    let excluded_leader = cluster.leader().filter(|_| rng.chance(50));
    let first = excluded_leader.map_or(random_node, |leader| (leader + 1) % nodes);
    let is_in_majority = |node: usize| (node + nodes - first) % nodes <= nodes / 2;
    let pairs = (0..nodes)
        .flat_map(|one| (0..one).map(move |other| (one, other)))
        .filter(|(one, other)| !(is_in_majority(*one) && is_in_majority(*other)));
    let is_cut = |pair: &(usize, usize)| match excluded_leader {
        Some(leader) => *pair != (leader.max(first), leader.min(first)),
        None => rng.chance(60),
    };
    let cut: Vec<(usize, usize)> = pairs.filter(is_cut).collect();
    trace::event(format_args!("cut links: {cut:?}"));
    network::partition(|from, to| cut.contains(&(from.max(to), from.min(to))));
    cluster.run_for(rng.within(0..5 * SECOND));
    repeat(cluster, STEP_LIMIT, |cluster| {
        let leader = cluster
            .leader()
            .ok_or("the connected majority has no leader")?;
        check_service(cluster, leader)
    });
    network::partition(|_, _| false);
}

fn copy_disk(node: usize) -> DiskImage {
    disk::with(node, disk::Disk::surviving_content)
}

/// Returns one node to an earlier copy of its disk, while the other nodes have all entries.
fn old_disk(cluster: &mut Cluster, node: usize, rng: &mut Rng) {
    let copy = copy_disk(node);
    if let Some(leader) = cluster.leader().filter(|_| rng.chance(30)) {
        cluster.stop(leader, 0);
    }
    cluster.run_for(rng.within(SECOND..5 * SECOND));
    expect_service(cluster);
    quiesce(cluster);
    if rng.chance(30) {
        compact_log(cluster, cluster.leader().unwrap_or(node), 0);
    }
    trace::event(format_args!("node{node} returns to the copy of its disk"));
    cluster.replace_disk(node, &copy, rng.within(0..SECOND) >> rng.below(5));
    cluster.run_until(STEP_LIMIT, |cluster| cluster.nodes[node].server().is_some());
    cluster.clients.probe(&cluster.nodes[node]);
    cluster.clients.interval = Some(cluster.setup.request_interval);
    expect_service(cluster);
}

/// Kills one node while clients make changes, and removes the end of its database. The node must start by itself.
fn corrupted_database(cluster: &mut Cluster, node: usize, rng: &mut Rng) {
    cluster.clients.interval = Some(cluster.setup.request_interval);
    cluster.run_for(rng.within(0..3 * SECOND));
    if cluster.nodes[node].server().is_none() {
        return;
    }
    cluster.kill(node, 0);
    let path = disk::data_directory(node).join("db/db");
    let file = File::options().write(true).open(path).expect("a database");
    let bytes = file.metadata().expect("a database").len();
    file.set_len(rng.within(0..bytes)).expect("a writable file");
    expect_service(cluster);
    cluster.kill(node, 0);
    remove_replaced_database(node, disk::with(node, disk::Disk::content));
    expect_service(cluster);
}

/// Gives a stopped node the disk `image`, without the database that a rebuild or a recovery has replaced. An operator
/// deletes that database too.
fn remove_replaced_database(node: usize, mut image: DiskImage) {
    image.remove(&["data", "before-recovery"]);
    disk::replace_content(node, &image);
}

/// Returns one node to its disk and its release from before an upgrade. The other nodes must keep serving, also when
/// their leader restarts.
fn outdated_member(cluster: &mut Cluster, operator: &Operator, node: usize) {
    if cluster.nodes.iter().any(|node| node.release != OLD_RELEASE) {
        return;
    }

    let copy = copy_disk(node);
    for other in 0..cluster.nodes.len() {
        operator.upgrade(cluster, other);
        cluster.run_for(2 * SECOND);
    }
    repeat(cluster, STEP_LIMIT, |cluster| {
        match cluster.call(node, STEP_LIMIT, async |server| {
            server.admin.raise_level().await
        }) {
            Some(Ok(NEW_RELEASE)) => Ok(()),
            other => Err(format!("the level is not raised: {other:?}")),
        }
    });

    expect_service(cluster);
    quiesce(cluster);

    trace::event(format_args!(
        "node{node} returns to its old disk and its old release"
    ));
    cluster.replace_disk(node, &copy, 0);
    cluster.nodes[node].release = OLD_RELEASE;
    cluster.clients.interval = Some(cluster.setup.request_interval);

    for _ in 0..3 {
        cluster.run_for(3 * SECOND);
        let mut others = (0..cluster.nodes.len()).filter(move |other| *other != node);
        repeat(cluster, STEP_LIMIT, |cluster| {
            others
                .clone()
                .try_for_each(|other| check_service(cluster, other))
        });
        let stopped = cluster.leader().or(others.next()).expect("a node");
        cluster.stop(stopped, 0);
    }

    cluster.run_for(SECOND);
    expect_service(cluster);
}

/// Lets two leaders change the voters at the same time, in different parts of the network.
///
/// The leader and a learner are cut off from the other three nodes, and the leader promotes the learner. The other
/// nodes elect a leader, which removes the first one, while one of its voters moves to the first leader's part. The two
/// parts must never both commit.
fn rival_leaders(cluster: &mut Cluster, operator: &Operator, rng: &mut Rng) {
    let Some(first) = cluster.leader().filter(|_| cluster.nodes.len() == 5) else {
        return;
    };

    let learner = (first + 1 + rng.below(4)) % 5;
    if operator.remove_member(cluster, learner).is_err() {
        return;
    }
    repeat(cluster, STEP_LIMIT, |cluster| {
        operator.add_member(cluster, learner, false)
    });
    cluster.run_for(SECOND);

    let Some(first) = cluster.leader() else {
        return;
    };
    let split = |part: &[usize]| {
        trace::event(format_args!("the nodes {part:?} are cut off"));
        network::partition(|from, to| part.contains(&from) != part.contains(&to));
    };

    split(&[first, learner]);
    cluster.request(first, async move |server| {
        drop(
            server
                .raft
                .membership()
                .promote(&name_of(learner), true)
                .await,
        );
    });

    if cluster.run_until(STEP_LIMIT, |cluster| {
        cluster.leader().is_some_and(|leader| leader != first)
    }) {
        let second = cluster.leader().expect("a leader");
        let others: Vec<usize> = (0..5)
            .filter(|node| ![first, learner, second].contains(node))
            .collect();
        split(&[first, learner, *rng.pick(&others)]);
        cluster.request(second, async move |server| {
            drop(server.raft.membership().remove(&name_of(first), true).await);
        });
        cluster.run_for(rng.within(3 * SECOND..8 * SECOND));
    }

    operator.restore_health(cluster);
}

/// Lets a leader without a majority begin to add `joiner`. The next leader must accept the node, although its disk now
/// has a vote and possibly log entries.
fn interrupted_join(cluster: &mut Cluster, operator: &Operator, joiner: usize, rng: &mut Rng) {
    if cluster.nodes.len() < 4 || operator.remove_member(cluster, joiner).is_err() {
        return;
    }

    cluster.replace_disk(joiner, &DiskImage::EMPTY, 0);
    cluster.run_for(2 * SECOND);
    let Some(first) = cluster.leader() else {
        return;
    };

    let part = [first, joiner];
    trace::event(format_args!("the nodes {part:?} are cut off"));
    network::partition(|from, to| part.contains(&from) != part.contains(&to));
    let admit = async move |server: Rc<Server>| {
        server
            .raft
            .membership()
            .admit(&name_of(joiner), &grpc::address_of(joiner), true)
            .await
    };
    cluster.request(first, async move |server| drop(admit(server).await));

    cluster.run_for(rng.within(0..500) >> rng.below(4));
    cluster.kill(first, NEVER);
    repeat(cluster, STEP_LIMIT, |cluster| {
        let leader = cluster.leader().ok_or("there is no leader")?;
        check_service(cluster, leader)
    });

    cluster.end_faults();
    repeat(cluster, STEP_LIMIT, |cluster| {
        let leader = cluster.leader().ok_or("there is no leader")?;
        match cluster.call(leader, STEP_LIMIT, admit) {
            Some(Ok(())) => Ok(()),
            other => {
                let problem = format!("node{joiner} can't join: {other:?}");
                // The cluster may have raised its feature level once the old release was no longer a member.
                if problem.contains("update the node") {
                    operator.upgrade(cluster, joiner);
                }
                Err(problem)
            }
        }
    });
}

/// Kills the leader between the two steps that remove the member `removed`. The next leader, which may be that member,
/// receives a request to remove the former leader before it has completed the first removal.
fn interrupted_removal(cluster: &mut Cluster, operator: &Operator, removed: usize, rng: &mut Rng) {
    quiesce(cluster);
    let is_suitable = |first: &usize| *first != removed && cluster.nodes.len() >= 4;
    let Some(first) = cluster.leader().filter(is_suitable) else {
        return;
    };

    let last_index = |cluster: &Cluster| {
        let server = cluster.nodes[removed].server();
        server.map(|server| server.raft.local().view().last_log_index)
    };
    let before = last_index(cluster);
    cluster.request(first, async move |server| {
        drop(
            server
                .raft
                .membership()
                .remove(&name_of(removed), true)
                .await,
        );
    });
    cluster.run_until(SECOND, |cluster| last_index(cluster) != before);

    cluster.kill(first, NEVER);
    cluster.run_until(10 * SECOND, |cluster| cluster.leader().is_some());
    cluster.run_for(rng.within(0..SECOND));
    if let Some(second) = cluster.leader() {
        cluster.call(second, STEP_LIMIT, async move |server| {
            drop(server.raft.membership().remove(&name_of(first), true).await);
        });
    }

    operator.restore_health(cluster);
}

/// Cuts the power of all nodes, and continues with the longest log alone, as `kes cluster recover` does.
fn recovery(cluster: &mut Cluster, operator: &Operator, rng: &mut Rng) {
    cluster.run_for(rng.within(0..2 * SECOND));
    let nodes = 0..cluster.nodes.len();
    for node in nodes.clone() {
        cluster.cut_power(node, NEVER);
    }

    let newest_release = cluster
        .nodes
        .iter()
        .map(|node| node.release)
        .max()
        .expect("a node");
    for node in &mut cluster.nodes {
        node.release = newest_release;
    }

    let survivor = nodes
        .clone()
        .max_by_key(|node| recover(cluster, *node, false))
        .expect("a node");
    trace::event(format_args!("node{survivor} continues alone"));
    recover(cluster, survivor, true);
    remove_replaced_database(survivor, copy_disk(survivor));

    let former_member = (survivor + 1) % nodes.len();
    for node in nodes {
        if node == survivor || node == former_member {
            cluster.nodes[node].starts_at = now() + rng.within(0..SECOND);
        } else {
            cluster.replace_disk(node, &DiskImage::EMPTY, 0);
        }
    }

    cluster.run_for(rng.within(2 * SECOND..5 * SECOND));
    operator.restore_health(cluster);
}

/// Recovers a copy of a stopped node's data directory, and returns the ID of the node's last log entry. The copy
/// replaces the original only if `is_final` is set.
fn recover(cluster: &mut Cluster, node: usize, is_final: bool) -> LogId {
    recover_with(cluster, node, Survivors::Alone, is_final).last
}

/// Recovers a stopped node like [`recover`], but keeps the `survivors` as members.
fn recover_with(
    cluster: &mut Cluster,
    node: usize,
    survivors: Survivors,
    is_final: bool,
) -> StoredClusterInfo {
    let member = cluster.nodes[node].settings(&cluster.setup).member();
    run_offline(cluster, node, async move |process| {
        let copy = DataDirCopy::create(&disk::data_directory(node)).expect("a copy");
        let storage = Storage::open_in(copy.path(), disk::environment(process)).expect("a storage");
        let (stored, _) = recover_node(storage, member, &survivors, &[Key256::new(JOIN_SECRET)])
            .await
            .expect("a recovery");
        let ended = if is_final {
            copy.replace_original().map(drop)
        } else {
            copy.discard()
        };
        ended.expect("a data directory");
        stored
    })
}

/// Runs `command` in a new process on the machine of the stopped `node`.
fn run_offline<T: 'static>(
    cluster: &mut Cluster,
    node: usize,
    command: impl AsyncFnOnce(ProcessId) -> T + 'static,
) -> T {
    let process = cluster.nodes[node].start_process().id;
    let result = Rc::new(Cell::new(None));
    let slot = Rc::clone(&result);
    cluster.nodes[node].spawn(async move { slot.set(Some(command(process).await)) });
    cluster.run_until(STEP_LIMIT, |_| Rc::strong_count(&result) == 1);
    cluster.kill(node, NEVER);
    grpc::set_silent(node, false);
    result.take().unwrap_or_else(|| {
        fail(
            Invariant::ClusterRecovers,
            format_args!("the recovery of node{node} hangs"),
        )
    })
}

/// Returns a majority to old copies of their disks, and lets it create other keys under the names that it has lost.
/// This ends a run, because the cluster may need a merge of snapshot files afterwards.
pub(crate) fn old_majority(cluster: &mut Cluster, rng: &mut Rng) {
    let nodes = cluster.nodes.len();
    let first = rng.below(nodes);
    let is_old = move |node: usize| (node + first) % nodes <= nodes / 2;
    let copies: BTreeMap<usize, DiskImage> = (0..nodes)
        .filter(|node| is_old(*node))
        .map(|node| (node, copy_disk(node)))
        .collect();

    let current: Vec<usize> = (0..nodes).filter(|node| !is_old(*node)).collect();
    let names: Vec<String> = (0..3).map(|number| format!("newest-{number}")).collect();
    for name in &names {
        repeat(cluster, STEP_LIMIT, |cluster| {
            create(cluster, current[0], name, b"current")
        });
    }
    quiesce(cluster);

    trace::event(format_args!(
        "all nodes except {current:?} return to copies of their disks"
    ));
    cluster.observer.has_old_majority = true;
    network::partition(|from, to| is_old(from) != is_old(to));
    for (node, copy) in &copies {
        cluster.replace_disk(*node, copy, rng.within(0..SECOND));
    }
    cluster.run_for(5 * SECOND);

    let at = *copies.keys().next().expect("a node");
    for number in 0..rng.below(8) {
        // Ignore the error: the scenario is valid with any number of changes.
        let _ = create(cluster, at, &format!("newest-{number}"), b"other");
    }
    if rng.chance(50) {
        copies
            .keys()
            .for_each(|node| compact_log(cluster, *node, 0));
        cluster.run_for(SECOND);
    }

    trace::event(format_args!("the partition ends"));
    network::partition(|_, _| false);
    for _ in 0..40 {
        let (node, name) = (*rng.pick(&current), rng.pick(&names).clone());
        check_newest_key(cluster, node, name);
        cluster.run_for(rng.within(0..200));
    }
}

/// Creates the key `name` at `node`, unless it exists.
pub(crate) fn create(
    cluster: &mut Cluster,
    node: usize,
    name: &str,
    value: &'static [u8],
) -> Result<(), String> {
    let name = name.to_owned();
    let created = cluster.call(node, STEP_LIMIT, async move |server| {
        server
            .store
            .create(
                KeyName::parse(&name).expect("a name"),
                SecretBytes::new(value.to_vec()),
            )
            .await
    });
    match created {
        Some(Ok(()) | Err(StoreError::Exists)) => Ok(()),
        other => Err(format!("node{node} creates no key: {other:?}")),
    }
}

/// Checks that `node` still has the key `name`, and serves either its value or nothing.
fn check_newest_key(cluster: &mut Cluster, node: usize, name: String) {
    let found = cluster.call(node, STEP_LIMIT, async move |server| {
        let read = server
            .store
            .get(KeyName::parse(&name).expect("a name"))
            .await;
        match read {
            _ if server
                .raft
                .local()
                .with_state(|state| state.key(&name).is_none()) =>
            {
                Err(format!("has lost {name}"))
            }
            Ok(value) if value.expose() == b"current" => Ok(()),
            Err(StoreError::Unavailable { .. }) => Ok(()),
            Ok(_) => Err(format!("serves another key as {name}")),
            Err(error) => Err(format!("fails to read {name}: {error}")),
        }
    });

    if let Err(problem) = found.unwrap_or_else(|| Err("does not respond".to_owned())) {
        fail(
            Invariant::NewestKeysSurvive,
            format_args!("node{node} {problem}"),
        );
    }
}
