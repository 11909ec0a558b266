//! A cluster under load, and a simulated operator who repairs it according to the documentation.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::key_owner::{KeyOwner, OwnerStatistics, RunningKeyOwner};
use super::test_cluster::{Keystore, MembershipCommand, TestCluster};
use crate::harness::models::history::{Call, CallResponse, OperationCounts};
use crate::harness::random::rng::Rng;
use crate::harness::wait::{WAIT_TIMEOUT, Wait};
use crate::harness::workload::{Client, Load, Outcome};

const CLIENTS: usize = 8;
/// Polling interval.
const PAUSE: Duration = Duration::from_millis(100);
/// How long the operator waits before replacing a node that doesn't serve while other nodes do.
const REPLACEMENT_DELAY: Duration = Duration::from_secs(5);

/// A cluster, its clients and its operator.
pub(super) struct OperatedCluster {
    pub(super) stage: TestCluster,
    pub(super) load: Load,
    /// The client that rotates, removes and restores keys. `None` with an external keystore, which has no versions.
    owner: Option<RunningKeyOwner>,
    /// Prefix of the key names that the current load uses.
    prefix: String,
    pub(super) tally: RoundStatistics,
}

/// Statistics of one or more rounds.
#[derive(Clone, Default, Debug)]
pub(super) struct RoundStatistics {
    figures: OperationCounts,
    owner: OwnerStatistics,
    /// Number of mishaps by kind.
    mishaps: BTreeMap<&'static str, usize>,
    /// Number of nodes that refused to serve and were replaced.
    refusals: usize,
    /// Number of nodes that refused to serve because the other nodes had older disks, and whose data was restored.
    pub(super) rescues: usize,
    /// Number of membership commands that were refused.
    refused_orders: usize,
}

impl RoundStatistics {
    pub(super) fn add(&mut self, other: &Self) {
        self.figures.add(other.figures);
        self.owner.add(other.owner);
        for (kind, number) in &other.mishaps {
            *self.mishaps.entry(kind).or_default() += number;
        }
        self.refusals += other.refusals;
        self.rescues += other.rescues;
        self.refused_orders += other.refused_orders;
    }

    pub(super) fn count(&mut self, kind: &'static str) {
        *self.mishaps.entry(kind).or_default() += 1;
    }
}

impl OperatedCluster {
    pub(super) async fn open(keystore: Keystore, prefix: &str, size: usize, rng: &mut Rng) -> Self {
        let stage = TestCluster::build(keystore, rng, size, None).await;
        let load = Load::start(&stage.endpoints(), prefix, CLIENTS, rng);
        let owner = match keystore {
            Keystore::External => None,
            // Use a copy of the generator, so that a seed picks the same mishaps with and without an external keystore.
            Keystore::Cluster => {
                Some(RunningKeyOwner::start(&stage.endpoints(), rng.clone().fork()).await)
            }
        };
        Self {
            stage,
            load,
            owner,
            prefix: prefix.to_owned(),
            tally: RoundStatistics::default(),
        }
    }

    /// Pauses the client that rotates, removes and restores keys until the result is dropped. Returns `None` if there is
    /// no such client.
    pub(super) async fn pause_owner(&self) -> Option<OwnedMutexGuard<KeyOwner>> {
        Some(self.owner.as_ref()?.pause().await)
    }

    /// Waits until `more` additional keys have been created.
    pub(super) async fn until_created(&self, more: usize) {
        self.load.until_created(more, WAIT_TIMEOUT).await;
    }

    /// Replaces the clients while all nodes are down, and returns the outcome of the old clients.
    ///
    /// The new clients create their own keys. If `goes_on`, they also take over the key names that the old clients
    /// shared. These keys may or may not exist.
    pub(super) async fn change_clients(&mut self, rng: &mut Rng, goes_on: bool) -> Outcome {
        let endpoints = self.stage.endpoints();
        let before = std::mem::take(&mut self.prefix);
        self.prefix = format!("{before}x");
        let load = if goes_on {
            Load::start_after(&before, &endpoints, &self.prefix, CLIENTS, rng)
        } else {
            Load::start(&endpoints, &self.prefix, CLIENTS, rng)
        };
        let outcome = std::mem::replace(&mut self.load, load).stop().await;
        self.tally.figures.add(outcome.history.operation_counts());
        outcome
    }

    /// Stops `nodes`: gracefully if `in_order`, otherwise by killing them.
    pub(super) fn stop_nodes(&mut self, nodes: &[usize], in_order: bool) {
        for node in nodes {
            if in_order {
                self.stage.stop(*node);
            } else {
                self.stage.kill(*node);
            }
        }
    }

    /// Starts `nodes`. Panics if one of them refuses to start.
    pub(super) fn start(&mut self, nodes: &[usize]) {
        let refused = tokio::task::block_in_place(|| self.stage.start(nodes));
        assert!(refused.is_empty(), "{refused:?}");
    }

    /// Starts all nodes that are down, and waits until all serve as voters. Nodes in `suspects` may refuse to serve if
    /// a reason is reported; they are replaced.
    pub(super) async fn repair_cluster(&mut self, suspects: &[usize]) {
        let refusing = self.try_repair_cluster(suspects).await;
        assert_eq!(refusing, None, "a node refuses to serve");
    }

    /// Starts all nodes that are down and waits until all serve as voters, replacing nodes in `suspects` that refuse to
    /// serve. If any other node refuses to serve, stops early and returns that node.
    pub(super) async fn try_repair_cluster(&mut self, suspects: &[usize]) -> Option<usize> {
        let down: Vec<usize> = (0..self.stage.size())
            .filter(|node| !self.stage.is_running(*node))
            .collect();
        for (node, refusal) in tokio::task::block_in_place(|| self.stage.start(&down)) {
            assert!(suspects.contains(&node), "node {node} refuses: {refusal}");
            self.replace_refusing(node, &refusal).await;
        }

        let began = Instant::now();
        let wait = Wait::up_to(2 * WAIT_TIMEOUT).every(PAUSE);
        loop {
            let complaints = self.unavailable_nodes().await;
            if complaints.is_empty() {
                break;
            }

            // Replacing a node while a node with newer data refuses to serve would lose the quorum.
            let newest = complaints.iter().find(|(node, _)| !suspects.contains(node));
            if let Some((node, complaint)) = newest
                && (self.stage.rejects_leader(*node) || began.elapsed() > WAIT_TIMEOUT)
                && let Some(explanation) = self.stage.logged_explanation(*node)
            {
                eprintln!("node {node} refuses: {complaint}; {explanation}");
                return Some(*node);
            }

            // Assume that a node that doesn't serve after `REPLACEMENT_DELAY` never will.
            let is_settled =
                complaints.len() < self.stage.size() && began.elapsed() > REPLACEMENT_DELAY;
            let may_replace = is_settled && newest.is_none();
            for (node, complaint) in complaints.iter().filter(|_| may_replace) {
                let Some(explanation) = self.stage.logged_explanation(*node) else {
                    continue;
                };
                let refusal = format!("{complaint}; {explanation}");
                self.replace_refusing(*node, &refusal).await;
            }

            wait.retry(format!("not whole: {complaints:?}")).await;
        }

        self.until_members_are_the_founders(wait).await;
        None
    }

    /// Returns the nodes that don't serve, with the reasons they report.
    pub(super) async fn unavailable_nodes(&mut self) -> Vec<(usize, String)> {
        let mut complaints = Vec::new();
        for node in 0..self.stage.size() {
            if let Some(complaint) = self.stage.unavailability_reason(node).await {
                complaints.push((node, complaint));
            }
        }
        complaints
    }

    async fn until_members_are_the_founders(&self, wait: Wait) {
        let founders: Vec<_> = (0..self.stage.size())
            .map(|node| (self.stage.name_and_address(node).0, true))
            .collect();
        for node in 0..self.stage.size() {
            loop {
                let mut members = self.stage.members(node).await;
                members.sort();
                if members == founders {
                    break;
                }

                wait.retry(format!("members at {node}: {members:?}")).await;
            }
        }
    }

    async fn replace_refusing(&mut self, node: usize, refusal: &str) {
        eprintln!("node {node} is replaced, for it refuses: {refusal}");
        self.tally.refusals += 1;
        self.replace(node).await;
    }

    /// Wipes the node's disk, removes its old membership and lets it join again.
    pub(super) async fn replace(&mut self, node: usize) {
        self.restart_with_empty_disk(node).await;
        self.join(node).await;
    }

    /// Restarts the node with an empty disk and removes its old membership.
    pub(super) async fn restart_with_empty_disk(&mut self, node: usize) {
        self.stage.kill(node);
        self.lose_disk(node);
        self.start(&[node]);
        self.remove(node).await;
    }

    pub(super) fn lose_disk(&self, node: usize) {
        let data = self.stage.data_directory(node);
        if data.exists() {
            std::fs::remove_dir_all(data).expect("remove");
        }
        self.load.history.record_disk_replacement(node);
    }

    /// Removes a member through another node.
    pub(super) async fn remove(&mut self, node: usize) {
        let (name, _) = self.stage.name_and_address(node);

        let wait = Wait::up_to(WAIT_TIMEOUT).every(PAUSE);
        let mut told = None;
        loop {
            let at = self.serving_node_other_than(node).await;
            let members = self.stage.members(at).await;
            let is_member = members.iter().any(|(member, _)| *member == name);
            if !is_member && !members.is_empty() {
                return;
            }
            // Check the deadline after reading the members, because a slow command may have succeeded.
            wait.assert_time_left(format!("remove {name}: {told:?}"));
            told = Some(
                self.stage
                    .send_membership_command(at, MembershipCommand::Remove(name.clone()))
                    .await,
            );
            wait.pause().await;
        }
    }

    /// Adds a node to the cluster through another node, and waits until it serves.
    pub(super) async fn join(&mut self, node: usize) {
        let (name, address) = self.stage.name_and_address(node);
        self.admit(node, MembershipCommand::Join(name, address))
            .await;
    }

    /// Adds a node to the cluster with the command `order`, and waits until it serves.
    pub(super) async fn admit(&mut self, node: usize, order: MembershipCommand) {
        let wait = Wait::up_to(WAIT_TIMEOUT).every(PAUSE);
        loop {
            let at = self.serving_node_other_than(node).await;
            let told = self.stage.send_membership_command(at, order.clone()).await;
            let complaint = self.stage.unavailability_reason(node).await;
            if told.is_ok() && complaint.is_none() {
                return;
            }

            wait.retry(format!("{order:?}: {told:?}, {complaint:?}"))
                .await;
        }
    }

    /// Returns a node that serves, preferably not `node`.
    ///
    /// A node with a new address can be the leader. It is then the only one that serves, because the others can't reach
    /// it.
    pub(super) async fn serving_node_other_than(&mut self, node: usize) -> usize {
        let size = self.stage.size();

        let wait = Wait::up_to(WAIT_TIMEOUT).every(PAUSE);
        loop {
            let mut complaints = Vec::new();
            for other in (1..=size).map(|step| (node + step) % size) {
                match self.stage.unavailability_reason(other).await {
                    None => return other,
                    Some(complaint) => complaints.push((other, complaint)),
                }
            }

            wait.retry(format!("nobody serves: {complaints:?}")).await;
        }
    }

    /// Sends a membership command and asserts that it is refused and changes nothing.
    pub(super) async fn expect_refusal(&mut self, at: usize, order: MembershipCommand) {
        let mut before = self.stage.members(at).await;
        let told = self.stage.send_membership_command(at, order.clone()).await;
        let mut after = self.stage.members(at).await;
        before.sort();
        after.sort();
        assert!(told.is_err(), "{order:?} is not refused");
        assert_eq!(before, after, "{order:?} changed something");
        self.tally.refused_orders += 1;
    }

    /// Sends a membership command and returns whether it was refused.
    pub(super) async fn is_command_refused(&mut self, at: usize, order: MembershipCommand) -> bool {
        let refusal = self.stage.send_membership_command(at, order).await.err();
        self.tally.refused_orders += usize::from(refusal.is_some());
        refusal.is_some()
    }

    /// Checks the keys that no client deleted, after all disks were replaced by copies.
    ///
    /// The keys in `certain` predate the first copy and must exist; others may be lost. A key that exists must have its
    /// original value on all nodes.
    pub(super) async fn check_undeleted_keys(&self, outcome: &Outcome, certain: &[String]) {
        let endpoints = self.stage.endpoints();
        let mut client = Client::new(&endpoints, &self.load.history);

        let wait = Wait::up_to(WAIT_TIMEOUT);
        let mut lost = 0;
        for name in &outcome.kept {
            self.load.history.record_possible_key(name);
            client.until_agreed(name, wait).await;
            if wait.is_over() {
                // The disagreement has been recorded. Checking more keys would add nothing.
                break;
            }

            let now = client
                .retry_until_definite(0, Call::Read, name, WAIT_TIMEOUT)
                .await;
            let before = outcome.history.first_hmac(name);
            match now {
                CallResponse::Absent if certain.contains(name) => {
                    client.record_violation(format!(
                        "{name}: lost, although each copy was made later"
                    ));
                }
                CallResponse::Absent => lost += 1,
                now if before.as_ref().is_some_and(|before| *before != now) => {
                    client
                        .record_violation(format!("{name}: another key: {before:?}, now {now:?}"));
                }
                _ => {}
            }
        }

        eprintln!(
            "{} keys from before the copies, {} of them acknowledged before the first; {lost} lost",
            outcome.kept.len(),
            certain.len()
        );
    }

    /// Stops the load, checks that all guarantees to the clients held, and returns the statistics.
    pub(super) async fn finish_and_check(mut self) -> RoundStatistics {
        let outcome = self.load.stop().await;
        outcome.check(&self.stage.endpoints(), WAIT_TIMEOUT).await;
        if let Some(owner) = self.owner {
            self.tally.owner = owner.finish_and_check().await;
        }
        self.stage.assert_no_panic();
        self.tally.figures.add(outcome.history.operation_counts());
        self.tally
    }
}
