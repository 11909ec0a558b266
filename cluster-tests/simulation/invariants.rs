//! Everything that the simulation checks, and the checks that follow each step of a node.
//!
//! `clients` and `key_lifecycle` check the invariants about responses, and `operator` checks those that apply when the
//! faults have ended.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use keswick_state_machine::State;
use keswick_storage::{LeaderId, LogId, Member, NodeId, StoredMembership, TypeConfig, Vote};
use openraft::async_runtime::WatchReceiver as _;
use openraft::{Membership, RaftMetrics, ServerState};
use serde::{Deserialize, Serialize};

use crate::node::{Node, Server};
use crate::report::{count, fail};
use crate::world::timeline::ProcessId;

/// A rule that must hold in every run, with the reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Invariant {
    /// A node's vote never goes back, even after a power cut. Otherwise the node could help two leaders to commit.
    VotesAreKept,
    /// A log ID stands for the same entry on all nodes and at all times. Raft compares logs by their IDs alone.
    OneEntryPerLogId,
    /// All nodes commit the same entry at each index, and never replace it. Otherwise their keys differ.
    CommittedEntriesAgree,
    /// A leader has every entry that an earlier leader has committed. Otherwise it would overwrite acknowledged keys.
    LeadersHaveCommittedEntries,
    /// The committed and applied positions of a running node never go back, and it purges only applied entries.
    /// Otherwise it could serve an older state than before, or lose entries in a crash.
    PositionsAreOrdered,
    /// Nodes that have applied the same entries have the same state, whether it comes from the log, the database or a
    /// snapshot. Otherwise one name could mean different keys.
    StatesAgree,
    /// The cluster's feature level never goes down, and no node applies entries of a level that it doesn't support.
    /// Otherwise a node would misread data.
    LevelsAreSupported,
    /// A node has every root key that its state uses. Otherwise it could neither serve keys nor start again.
    RootKeysAreLoaded,
    /// No node rejects a leader unless a majority runs on old disks. A node that rejects its leader needs an operator.
    LeadersAreAccepted,
    /// A node that a recovery has excluded stays excluded after a restart. Otherwise two clusters could create keys.
    ExclusionsAreKept,
    /// A node starts, and keeps running, unless its disk fails or its release is too old for its data.
    NodesKeepRunning,
    /// No code panics. A panic in openraft stops the node.
    NoPanic,
    /// No task loops without waiting, because it would take a processor from the requests.
    NoEndlessLoop,
    /// A client gets a result or "unavailable", and every key that it reads was created under that name.
    ResponsesAreValid,
    /// One order of the requests explains all responses for a name (`harness::models::history`). This covers lost keys, swapped
    /// keys and a false "not found".
    Linearizable,
    /// A node serves a deleted key for at most `cluster.stale_reads`. Data that is encrypted later may be lost.
    StaleReadsAreBounded,
    /// Each change of a key has the result that the reference model predicts, and exactly the predicted ciphertexts and
    /// HMACs work at every node. Otherwise data is lost, or a withdrawn key is in use.
    KeysMatchTheModel,
    /// No node serves a key version that has been purged. Data that is encrypted with it could never be decrypted.
    PurgedKeysAreNotServed,
    /// Soon after the faults end, every member creates and reads keys, and the operator's procedures complete.
    ClusterRecovers,
    /// While disks are nearly full, each member that has all committed entries serves reads, also after elections and
    /// restarts. Equal disks fill up together, so stores would otherwise stop.
    FullDisksServeReads,
    /// A cluster without faults keeps its leader, because requests wait during an election.
    LeaderIsStable,
    /// With slow links or disks, every request succeeds, and a killed leader is soon replaced. Operators don't choose
    /// their network and their disks, and can't tune timeouts during an outage.
    SlowClustersWork,
    /// A new cluster gets its feature level together with its ID. It serves no clients without it.
    NewClustersHaveTheirLevel,
    /// A disk that is reported as clean has no key in plaintext, no purged key, and nothing that a former root key
    /// decrypts. Operators rely on that report when they give up a root key.
    DisksHaveNoOldSecrets,
    /// If a majority returns to old disks, the other nodes keep their keys and never report them as absent. They may
    /// have the last copy.
    NewestKeysSurvive,
    /// A node without a quorum uses no key whose withdrawal is in its log, and none after it has left the cluster. It can read
    /// the other keys, or objects would be unreadable.
    ReadsWithoutQuorumAreSafe,
    /// A key is not destroyed while a node without a quorum may encrypt with it.
    EssentialKeysAreKept,
    /// A demotion or a takeover removes no member that is meant to stay, even if it is interrupted. Otherwise a site would
    /// silently lose its copies.
    SitesKeepTheirMembers,
    /// After a takeover, no key of the lost site is reported as absent or created again until the operator allows it.
    LostKeysAreNotReplaced,
}

/// A log entry: its ID, and a hash of its content if the node still knows it.
type EntrySummary = (LogId, Option<u64>);

/// What was last seen of one node.
#[derive(Clone)]
struct NodeObservation {
    /// The node's process and the number of its disk replacements.
    identity: Option<(ProcessId, usize)>,
    vote: Vote,
    last_log: Option<LogId>,
    committed: Option<LogId>,
    applied: Option<LogId>,
}

impl Default for NodeObservation {
    fn default() -> Self {
        Self {
            identity: None,
            vote: Vote::new(0, 0),
            last_log: None,
            committed: None,
            applied: None,
        }
    }
}

/// Remembers what the nodes have done, and checks each step against it.
pub(crate) struct Observer {
    nodes: Vec<NodeObservation>,
    /// Hash of each entry that has been in any log.
    entries: BTreeMap<LogId, u64>,
    committed: BTreeMap<u64, EntrySummary>,
    /// The last entry that each leader has committed.
    committed_by: BTreeMap<LeaderId, LogId>,
    /// The state after each index, as the first node to reach the index had it.
    states: BTreeMap<u64, State>,
    membership: StoredMembership,
    /// All nodes that have ever been members.
    former_members: BTreeSet<NodeId>,
    /// Whether the logs may have diverged because a majority has lost entries. If so, only checks of single nodes apply.
    pub(crate) has_old_majority: bool,
}

impl Observer {
    pub(crate) fn new(nodes: usize) -> Self {
        Self {
            nodes: vec![NodeObservation::default(); nodes],
            entries: BTreeMap::new(),
            committed: BTreeMap::new(),
            committed_by: BTreeMap::new(),
            states: BTreeMap::from([(0, State::default())]),
            membership: StoredMembership::default(),
            former_members: BTreeSet::new(),
            has_old_majority: false,
        }
    }

    /// Returns the latest membership that any node has applied.
    pub(crate) fn membership(&self) -> &Membership<NodeId, Member> {
        self.membership.membership()
    }

    /// Returns whether the node `id` has been removed from the cluster.
    pub(crate) fn was_removed(&self, id: NodeId) -> bool {
        self.former_members.contains(&id) && self.membership().get_node(&id).is_none()
    }

    /// Returns the latest state that any node has applied.
    pub(crate) fn state(&self) -> &State {
        self.states.values().next_back().expect("a state")
    }

    /// Checks the invariants after a step of `node`.
    pub(crate) fn check_step(&mut self, node: &Node, server: &Server) {
        let process = node.process.as_ref().expect("a process").id;
        let before = self.nodes[node.index].clone();
        let is_restarted = before.identity != Some((process, node.disks_replaced));
        let before = match before.identity {
            _ if !is_restarted => before,
            Some((_, disks)) if disks == node.disks_replaced => NodeObservation {
                // A former leader doesn't resume its leadership, so only the term and the candidate are kept.
                vote: Vote {
                    committed: false,
                    ..before.vote
                },
                ..NodeObservation::default()
            },
            _ => NodeObservation::default(),
        };

        let (metrics, data) = (
            server.raft.local().consensus().metrics(),
            server.raft.local().consensus().data_metrics(),
        );
        let metrics = metrics.borrow_watched();
        let seen = NodeObservation {
            identity: Some((process, node.disks_replaced)),
            vote: metrics.vote,
            last_log: data.borrow_watched().last_log,
            committed: server.storage.history().last_committed(),
            applied: server.storage.applied().load().last_applied,
        };

        check_single_node(node, &metrics, &before, &seen);
        if !self.has_old_majority {
            self.check_log(node, server, &before, &seen);
            if metrics.state == ServerState::Leader && metrics.vote.committed {
                self.check_leader(node, server, &seen);
            }
            if seen.applied != before.applied {
                self.check_state(node, server, is_restarted);
            }
            if server.raft.recovery().refuses_leader() && !server.raft.recovery().is_excluded() {
                fail(
                    Invariant::LeadersAreAccepted,
                    format_args!("node{} rejects its leader", node.index),
                );
            }
        }

        self.nodes[node.index] = seen;
    }

    fn check_log(
        &mut self,
        node: &Node,
        server: &Server,
        before: &NodeObservation,
        seen: &NodeObservation,
    ) {
        let history = server.storage.history();
        let unchecked = next_index(before.committed);
        if seen.last_log != before.last_log {
            for (log_id, hash) in
                (unchecked..next_index(seen.last_log)).filter_map(|index| history.entry_at(index))
            {
                if *self.entries.entry(log_id).or_insert(hash) != hash {
                    fail(
                        Invariant::OneEntryPerLogId,
                        format_args!("node{} has another entry {log_id}", node.index),
                    );
                }
            }
        }

        let Some(last) = seen
            .committed
            .filter(|_| seen.committed != before.committed)
        else {
            return;
        };
        self.check_committed(node, (last, None));
        // While a snapshot is being installed, the log still has the entries that the snapshot replaces.
        if history
            .entry_at(last.index)
            .is_some_and(|(log_id, _)| log_id == last)
        {
            for (log_id, hash) in
                (unchecked..=last.index).filter_map(|index| history.entry_at(index))
            {
                self.check_committed(node, (log_id, Some(hash)));
            }
        }

        // Each leader commits only entries of its own term directly, so this is the entry's own leader.
        if Some(last.leader_id.node_id) == node.id && seen.vote.leader_id == last.leader_id {
            self.committed_by.insert(last.leader_id, last);
        }
    }

    fn check_committed(&mut self, node: &Node, (log_id, hash): EntrySummary) {
        let (known, known_hash) = self.committed.entry(log_id.index).or_insert((log_id, hash));
        *known_hash = known_hash.or(hash);
        if *known != log_id || hash.is_some_and(|hash| Some(hash) != *known_hash) {
            let details = format_args!(
                "node{} has committed {log_id}, but {known} was committed before",
                node.index
            );
            fail(Invariant::CommittedEntriesAgree, details);
        }
    }

    fn check_leader(&self, node: &Node, server: &Server, seen: &NodeObservation) {
        let earlier = self.committed_by.range(..seen.vote.leader_id).next_back();
        let lacks = |committed: &LogId| match server.storage.history().entry_at(committed.index) {
            Some((own, _)) => own != *committed,
            None => next_index(seen.last_log) <= committed.index,
        };
        if let Some((_, committed)) = earlier
            && lacks(committed)
        {
            let details = format_args!(
                "node{} leads with {}, but lacks {committed}",
                node.index, seen.vote
            );
            fail(Invariant::LeadersHaveCommittedEntries, details);
        }
    }

    /// Checks the applied state of `node`. Unless `must_compare` is set, only some states are compared with those of the
    /// other nodes.
    pub(crate) fn check_state(&mut self, node: &Node, server: &Server, must_compare: bool) {
        let applied = server.storage.applied().load();
        let Some(last) = applied.last_applied else {
            return;
        };
        self.check_committed(node, (last, None));

        let earlier_level = self
            .states
            .range(..=last.index)
            .next_back()
            .map_or(0, |(_, state)| state.level());
        let (level, supported) = (
            applied.state.level(),
            node.process.as_ref().expect("a process").level,
        );
        if level < earlier_level || level > supported {
            let details = format_args!(
                "node{} has level {level} after {earlier_level}, and supports {supported}",
                node.index
            );
            fail(Invariant::LevelsAreSupported, details);
        }

        if let Err(error) = server.seals.check(&applied.state) {
            fail(
                Invariant::RootKeysAreLoaded,
                format_args!("node{}: {error}", node.index),
            );
        }

        // Comparing whole states is slow, and a difference remains until it is seen.
        let is_from_snapshot = server.storage.history().entry_at(last.index).is_none();
        let is_compared = must_compare || is_from_snapshot || last.index.is_multiple_of(16);
        if is_from_snapshot && !must_compare {
            count("snapshots installed");
        }
        match self.states.entry(last.index) {
            Entry::Vacant(unknown) => drop(unknown.insert(applied.state.clone())),
            Entry::Occupied(known) if is_compared && *known.get() != applied.state => {
                fail(
                    Invariant::StatesAgree,
                    format_args!("node{} has another state after {last}", node.index),
                );
            }
            Entry::Occupied(_) => {}
        }

        if applied.membership.log_id() > self.membership.log_id() {
            self.membership = applied.membership.clone();
            self.former_members
                .extend(applied.membership.nodes().map(|(id, _)| *id));
        }
    }
}

fn check_single_node(
    node: &Node,
    metrics: &RaftMetrics<TypeConfig>,
    before: &NodeObservation,
    seen: &NodeObservation,
) {
    if seen.vote < before.vote {
        let details = format_args!(
            "node{} went back from {} to {}",
            node.index, before.vote, seen.vote
        );
        fail(Invariant::VotesAreKept, details);
    }
    let [purged, applied_before, applied] =
        [metrics.purged, before.applied, seen.applied].map(next_index);
    if purged > applied || applied_before > applied || before.committed > seen.committed {
        let details = format_args!(
            "node{} has purged {purged} entries and applied {applied} (before: {applied_before}); it has committed {:?} \
             (before: {:?})",
            node.index, seen.committed, before.committed
        );
        fail(Invariant::PositionsAreOrdered, details);
    }
}

/// Returns the index after `log_id`, or 0 for `None`.
pub(crate) fn next_index(log_id: Option<LogId>) -> u64 {
    log_id.map_or(0, |log_id| log_id.index + 1)
}
