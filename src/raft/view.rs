//! Read-only view of the cluster, as this node currently knows it.
//!
//! [`ClusterView`] holds the roles and the members. [`QuorumContactTracker`] measures how outdated
//! this node's state can be.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use keswick_base::clock::{BootClock, Clock};
use keswick_crypto::at_rest::Epoch;
use keswick_state_machine::level::Level;
use keswick_storage::{Member, NodeId, TypeConfig};
use openraft::{RaftMetrics, ServerState};
use tokio::sync::watch;

/// Longest interruption after which a new message still proves that this node is in contact with a
/// quorum. Heartbeats are more frequent, so a longer interruption may mean that the process was
/// suspended.
const CONTACT_GAP_MAX: Duration = Duration::from_secs(1);

/// Raft role of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// The node decides the order of changes.
    Leader,
    /// The node replicates the leader's log and votes.
    Follower,
    /// The node campaigns for leadership.
    Candidate,
    /// The node replicates the leader's log but doesn't vote.
    Learner,
    /// The node is shutting down.
    Stopped,
}

impl Role {
    /// Returns the name of the role in lower case.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
            Self::Stopped => "stopped",
        }
    }
}

/// A node in the Raft membership.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberView {
    /// Node ID of the member.
    pub id: NodeId,
    /// Name and address of the member.
    pub member: Member,
    /// Whether the member votes.
    pub is_voter: bool,
    /// Index of the last log entry replicated to the member, or 0 if none is known to be. `None`
    /// unless this node is the leader and tracks the member.
    pub matched: Option<u64>,
}

/// Status reported by a member that responded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReportedMemberStatus {
    /// Node ID of the member.
    pub id: NodeId,
    /// Whether the member's disk is nearly full.
    pub is_disk_full: bool,
    /// Index of the last entry that the member has applied, or `None` if not reported.
    pub applied: Option<u64>,
    /// Program version of the member; empty if not reported.
    pub version: String,
    /// Readiness of the member, as the name of a [`Phase`]. Empty if not reported. A newer release
    /// may report unknown names.
    ///
    /// [`Phase`]: keswick_base::phase::Phase
    pub phase: String,
    /// Highest [feature level](keswick_state_machine::Level) that the member supports.
    pub level: Level,
    /// Epoch of the current root key, if nothing on the member's disk is encrypted with an older
    /// root key. It is 0 if something still is, and `None` if not reported.
    pub clean_epoch: Option<Epoch>,
    /// Whether the member rejects the leader, because it has committed log entries that the leader
    /// lacks.
    pub rejects_leader: bool,
    /// Paths at which the node has copies of keys that an erasure doesn't delete.
    pub other_copies: OtherCopies,
}

/// The *other copies* of a node: the places at which it has copies of keys that an erasure doesn't
/// delete.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OtherCopies {
    /// The paths, beginning with those inside the data directory.
    pub paths: Vec<String>,
    /// Number of paths inside the data directory, or `None` if the node's release doesn't report
    /// it.
    pub inside_count: Option<u64>,
}

impl OtherCopies {
    /// Returns the paths inside the data directory, or `None` if they are unknown.
    pub fn inside_data_directory(&self) -> Option<Vec<String>> {
        let count = usize::try_from(self.inside_count?).ok()?;
        Some(self.paths.get(..count)?.to_vec())
    }
}

/// The cluster as this node sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterView {
    /// ID of this node.
    pub node_id: NodeId,
    /// Role of this node.
    pub role: Role,
    /// Current leader, if known.
    pub leader: Option<(NodeId, Member)>,
    /// Latest Raft term that this node knows.
    pub term: u64,
    /// Index of the last entry in this node's log, or 0 if the log is empty.
    pub last_log_index: u64,
    /// Index of the last entry that this node has applied, or 0 if there is none.
    pub applied_index: u64,
    /// All members; empty if this node belongs to no cluster.
    pub members: Vec<MemberView>,
    /// Fatal error that stopped Raft on this node, if any.
    pub failure: Option<String>,
}

impl ClusterView {
    /// Builds the view from the metrics of openraft.
    pub(crate) fn new(metrics: &RaftMetrics<TypeConfig>) -> Self {
        let membership = metrics.membership_config.membership();
        let voters: Vec<NodeId> = membership.voter_ids().collect();
        let matched = |id: &NodeId| -> Option<u64> {
            let replication = metrics.replication.as_ref()?;
            let last_replicated = replication.get(id)?;
            Some(last_replicated.as_ref().map_or(0, |log_id| log_id.index))
        };
        let members = membership.nodes().map(|(id, member)| MemberView {
            id: *id,
            member: member.clone(),
            is_voter: voters.contains(id),
            matched: matched(id),
        });

        let leader = metrics.current_leader.and_then(|id| {
            let member = membership.get_node(&id)?;
            Some((id, member.clone()))
        });

        Self {
            node_id: metrics.id,
            role: role(metrics.state),
            leader,
            term: metrics.current_term,
            last_log_index: metrics.last_log_index.unwrap_or(0),
            applied_index: metrics.last_applied.map_or(0, |log_id| log_id.index),
            members: members.collect(),
            failure: metrics
                .running_state
                .as_ref()
                .err()
                .map(ToString::to_string),
        }
    }

    /// Returns whether this node belongs to a cluster.
    pub fn is_member(&self) -> bool {
        self.members.iter().any(|member| member.id == self.node_id)
    }

    /// Returns whether this node is the leader.
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// Returns whether this node is a voter, and no other member is.
    pub(crate) fn is_only_voter(&self) -> bool {
        self.voters().map(|voter| voter.id).eq([self.node_id])
    }

    /// Returns the member called `name`, if there is one.
    pub fn member(&self, name: &str) -> Option<&MemberView> {
        self.members
            .iter()
            .find(|member| member.member.name == name)
    }

    /// Returns all members except this node.
    pub fn other_members(&self) -> impl Iterator<Item = &MemberView> {
        self.members
            .iter()
            .filter(|member| member.id != self.node_id)
    }

    /// Returns the voters.
    pub fn voters(&self) -> impl Iterator<Item = &MemberView> {
        self.members.iter().filter(|member| member.is_voter)
    }
}

fn role(state: ServerState) -> Role {
    match state {
        ServerState::Leader => Role::Leader,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        ServerState::Shutdown => Role::Stopped,
    }
}

/// Tracks when this node last heard from a quorum and knew all committed entries. This bounds how
/// stale its state can be.
///
/// A message from the leader counts as a contact only if the previous contact is recent. After an
/// interruption, the message may have been delayed for any time, so the tracker requests a
/// [read barrier](crate::Reads::read_barrier) instead. The barrier then confirms the contact with
/// [`Self::record_confirmed`].
///
/// Hot path: a read costs one atomic load and one clock read.
pub(crate) struct QuorumContactTracker<C = Arc<dyn Clock>> {
    clock: C,
    /// Time on `clock` at which this tracker was created.
    started: Duration,
    /// When this node last heard from a quorum, in milliseconds on `clock`, plus one. Zero means
    /// never.
    last: AtomicU64,
    /// Whether [`Self::record_up_to_date`] was called.
    has_message: AtomicBool,
    /// Whether this node must catch up with the leader before it counts as up to date. Set when a
    /// message is the first one, or arrives after a long interruption.
    needs_barrier: AtomicBool,
}

impl QuorumContactTracker {
    pub(crate) fn new() -> Self {
        Self::with_clock(Arc::new(BootClock))
    }
}

impl<C: Clock> QuorumContactTracker<C> {
    pub(crate) fn with_clock(clock: C) -> Self {
        Self {
            started: clock.elapsed(),
            clock,
            last: AtomicU64::new(0),
            has_message: AtomicBool::new(false),
            needs_barrier: AtomicBool::new(false),
        }
    }

    /// Returns the current time from this tracker's clock.
    pub(crate) fn now(&self) -> Duration {
        self.clock.elapsed()
    }

    /// Records that this node was confirmed to be in contact with a quorum. `ago` is the time
    /// elapsed since then.
    pub(crate) fn record_confirmed(&self, ago: Duration) {
        let at = self.now().saturating_sub(ago);
        // Add one, because zero means never.
        let millis = u64::try_from(at.as_millis()).unwrap_or(u64::MAX - 1) + 1;
        self.last.fetch_max(millis, Ordering::Relaxed);
    }

    /// Records a message which shows that a quorum was reachable, and that this node had all
    /// committed entries. `ago` is the time elapsed since then. Call this only if this node's log
    /// matches the leader's.
    ///
    /// The first message and a message after a long interruption are not trusted, and a read
    /// barrier is requested instead. The sender or this process may have been suspended while the
    /// message waited for a connection or in a socket.
    pub(crate) fn record_up_to_date(&self, ago: Duration) {
        self.has_message.store(true, Ordering::Relaxed);
        if self.is_continuous() {
            self.record_confirmed(ago);
        } else {
            self.needs_barrier.store(true, Ordering::Relaxed);
        }
    }

    /// Records that a quorum has responded to this node as its leader. `ago` is the time elapsed
    /// since then.
    ///
    /// Unlike a message from a leader, a response can't be older than this process. The first
    /// response therefore confirms a contact, even though there is no earlier one to extend.
    pub(crate) fn record_quorum_response(&self, ago: Duration) {
        let is_first_contact = self.age().is_none();
        if is_first_contact {
            let uptime = self.now().saturating_sub(self.started);
            // If the process may have been suspended while the response was waiting, assume that
            // the response is as old as the process.
            let may_be_delayed = uptime > CONTACT_GAP_MAX;
            let age = if may_be_delayed { ago.max(uptime) } else { ago };
            self.record_confirmed(age);
        }

        // Every response is also an ordinary message. If the last contact is not recent, which
        // includes a first response that may be delayed, this requests a read barrier.
        self.record_up_to_date(ago);
    }

    /// Returns whether this node has heard from a quorum within `CONTACT_GAP_MAX`.
    pub(crate) fn is_continuous(&self) -> bool {
        self.age().is_some_and(|age| age <= CONTACT_GAP_MAX)
    }

    /// Returns whether this node's log has matched the leader's at any time since startup, or this
    /// node has led. A message that may have been delayed proves no contact, but does prove the
    /// match.
    pub(crate) fn has_matched_leader(&self) -> bool {
        self.has_message.load(Ordering::Relaxed) || self.age().is_some()
    }

    /// Returns whether a read barrier was requested to confirm that this node is up to date, and
    /// clears the request.
    pub(crate) fn take_needs_barrier(&self) -> bool {
        self.needs_barrier.swap(false, Ordering::Relaxed)
    }

    /// Returns the time since this node last heard from a quorum, or `None` if it hasn't since
    /// startup.
    pub(crate) fn age(&self) -> Option<Duration> {
        match self.last.load(Ordering::Relaxed) {
            0 => None,
            millis => Some(self.now().saturating_sub(Duration::from_millis(millis - 1))),
        }
    }
}

/// Waits until this node's view of the cluster changes, or `at_most` has passed.
pub(crate) async fn until_view_changes(
    view: &watch::Receiver<Arc<ClusterView>>,
    at_most: Duration,
) {
    let mut view = view.clone();
    view.mark_unchanged();
    let changed = async {
        // After Raft has stopped, the view never changes again. Returning at once would make the
        // caller's loop spin.
        if view.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    };

    // Ignore a timeout: the caller retries in either case.
    let _ = tokio::time::timeout(at_most, changed).await;
}

#[cfg(test)]
mod tests {
    use keswick_base::clock::ManualClock;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_last_contact_time_never_decreases() {
        let contact = QuorumContactTracker::with_clock(ManualClock::default());
        assert_eq!(contact.age(), None);
        contact.clock.advance(100 * SECOND);
        contact.record_confirmed(Duration::ZERO);
        contact.record_up_to_date(50 * SECOND);
        assert_eq!(contact.age(), Some(Duration::ZERO));
    }

    #[test]
    fn a_late_first_response_proves_only_a_contact_at_the_start() {
        let contact = QuorumContactTracker::with_clock(ManualClock::default());
        contact.clock.advance(100 * SECOND);
        contact.record_quorum_response(Duration::ZERO);
        assert_eq!(contact.age(), Some(100 * SECOND));
        assert!(contact.take_needs_barrier());
    }

    /// A suspended leader may have prepared the message long before this node started.
    #[test]
    fn the_first_message_does_not_count_as_contact() {
        let contact = QuorumContactTracker::with_clock(ManualClock::default());
        assert!(!contact.has_matched_leader());
        contact.record_up_to_date(Duration::ZERO);
        assert_eq!(contact.age(), None);
        assert!(contact.has_matched_leader() && contact.take_needs_barrier());
    }

    /// A message that arrives after a long interruption may have been sent before the process was
    /// suspended.
    #[test]
    fn a_message_after_a_long_gap_does_not_count_as_contact() {
        let contact = QuorumContactTracker::with_clock(ManualClock::default());
        contact.record_confirmed(Duration::ZERO);

        // A message after the longest allowed interruption extends the contact.
        contact.clock.advance(CONTACT_GAP_MAX);
        contact.record_up_to_date(Duration::ZERO);
        assert!(contact.age() == Some(Duration::ZERO) && !contact.take_needs_barrier());

        // A message after a longer interruption only requests a read barrier, once.
        contact.clock.advance(CONTACT_GAP_MAX + SECOND);
        let resumed_at = contact.now();
        contact.record_up_to_date(Duration::ZERO);
        assert_eq!(contact.age(), Some(CONTACT_GAP_MAX + SECOND));
        assert!(contact.take_needs_barrier() && !contact.take_needs_barrier());

        // The barrier takes half a second, and confirms a contact at the time when it began.
        contact.clock.advance(SECOND / 2);
        contact.record_confirmed(contact.now() - resumed_at);
        assert_eq!(contact.age(), Some(SECOND / 2));

        // From now on, messages extend the contact again.
        contact.record_up_to_date(Duration::ZERO);
        assert_eq!(contact.age(), Some(Duration::ZERO));
    }
}
