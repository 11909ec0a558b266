//! Decides when this node campaigns for leadership, and when it steps down as leader.
//!
//! openraft's own pre-vote would elect a node that the other nodes can't reach, or a copy of a
//! member, and its timer doesn't allow for slow disks. The election timer of openraft is therefore
//! disabled. This node campaigns when it has not heard from a leader for long enough and a majority
//! would vote for it ([`crate::election::pre_vote`]).
//!
//! A leader without a majority steps down. Otherwise the nodes that still hear from it would block
//! an election, and would serve keys that were deleted elsewhere.
//!
//! The election loop ([`CampaignController::run`]) repeats one step, which steps down, waits or
//! campaigns. Two timeouts govern it ([`Timing`]). During the
//! [leader lease](crate::settings::Timing::lease), this node neither votes nor campaigns, unless it
//! has seen the leader exit (`leader_exit`). After the lease, it campaigns if the leader is
//! certainly down, and otherwise waits for the longer *election timeout*. As in openraft, a node's
//! *vote* is its current term together with the candidate or leader that it supports, so the vote
//! changes with every election.
//!
//! Slow disks extend all of these timeouts ([`WriteDelay`]).

mod copies;
mod leader_exit;
mod voter;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keswick_base::clock::{SystemClock, Timestamp};
use keswick_base::cluster_error::LocalFailure;
use keswick_base::limits::PAUSE_MIN;
use keswick_base::recent_events::RecentEvents;
use keswick_base::tasks::backoff::{exponential_backoff, random_up_to};
use keswick_storage::{NodeId, TypeConfig, Vote, WriteDelay, new_log_id};
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::{Instant as _, RaftMetrics, ServerState};
use parking_lot::Mutex;
use tokio::sync::{Notify, RwLock};
use tokio::time::Instant;

use crate::election::pre_vote::{Electorate, PreVoteOutcome, pre_vote_timeout};
use crate::error::{ClusterError, RespondingVoterCount};
use crate::limits::LEADER_QUORUM_TIMEOUT;
use crate::local_node::Raft;
use crate::settings::Timing;
use crate::transport::dial::Dialer;
use crate::view::QuorumContactTracker;

/// Placeholder node ID, lower than the ID of every real node.
const PLACEHOLDER_NODE_ID: NodeId = 0;

/// A series of pre-votes in which no majority of the voters responded.
#[derive(Clone)]
struct FailedPreVoteStreak {
    /// The voters that responded to the latest pre-vote.
    turnout: RespondingVoterCount,
    /// When the latest pre-vote ended.
    last: Instant,
    /// Total duration of the series.
    time: Duration,
}

/// Decides whether this node campaigns when it doesn't hear from a leader. Clones share their
/// state.
#[derive(Clone)]
pub(crate) struct CampaignController(Arc<Inner>);

struct Inner {
    raft: Raft,
    dialer: Dialer,
    timing: Timing,
    write_delay: WriteDelay,
    /// Shows whether a call from a leader or a candidate is in progress, during which this node
    /// grants no pre-vote. Each call holds a read lock, so `try_write` fails while there is one.
    calls: RwLock<()>,
    /// Locked while this node votes, and while it decides to campaign. A vote between that decision
    /// and the campaign would elect a leader that the campaign deposes at once.
    voting: tokio::sync::Mutex<()>,
    started: Instant,
    /// When this node last heard from a leader.
    leader_contact: QuorumContactTracker<SystemClock>,
    leader_exit: Mutex<Option<leader_exit::LeaderExit>>,
    /// Wakes the election loop after `leader_exit` was set.
    exit_noticed: Notify,
    /// Time before which this node doesn't campaign, or `None` if it has never paused.
    paused_until: Mutex<Option<Instant>>,
    /// The vote that this node had when it last delayed its campaign for another candidate.
    vote_at_last_delay: Mutex<Option<Vote>>,
    /// Locked while this node checks whether a candidate is one of the `copies`.
    copy_check: Arc<tokio::sync::Mutex<()>>,
    /// Set while fewer than a majority of the voters respond to this node.
    failed_pre_votes: Mutex<Option<FailedPreVoteStreak>>,
    /// Whether this node must not campaign, because it rejects the current leader. A node rejects a
    /// leader that lacks log entries which the node has committed.
    is_campaign_banned: AtomicBool,
    /// Whether this node must never campaign again, because it was excluded from the cluster or its
    /// release can't apply a committed entry.
    is_retired: AtomicBool,
    /// Whether this node has campaigned since it started.
    has_campaigned: AtomicBool,
    /// When this process resumed after it had not run for a while.
    resumptions: RecentEvents,
    /// Processes that run on a copy of a member's data directory, such as a cloned virtual machine.
    /// They get no votes.
    copies: copies::MemberCopies,
}

/// Result of one iteration of the election loop.
enum ElectionStep {
    /// There is nothing to do for this long.
    Wait(Duration),
    /// No majority would vote for this node.
    Refused,
    /// This node has started an election.
    Campaigning,
}

impl CampaignController {
    pub(crate) fn new(raft: Raft, dialer: Dialer, timing: Timing, write_delay: WriteDelay) -> Self {
        Self(Arc::new(Inner {
            raft,
            dialer,
            timing,
            write_delay,
            calls: RwLock::new(()),
            voting: tokio::sync::Mutex::default(),
            started: Instant::now(),
            leader_contact: QuorumContactTracker::with_clock(SystemClock::start()),
            leader_exit: Mutex::new(None),
            exit_noticed: Notify::new(),
            paused_until: Mutex::new(None),
            vote_at_last_delay: Mutex::new(None),
            copy_check: Arc::default(),
            failed_pre_votes: Mutex::new(None),
            is_campaign_banned: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
            has_campaigned: AtomicBool::new(false),
            resumptions: RecentEvents::default(),
            copies: copies::MemberCopies::default(),
        }))
    }

    /// Records that this node has heard from the leader, which may be busy sending a snapshot.
    pub(crate) fn record_leader_contact(&self) {
        self.restart_election_timeout();
        *self.leader_exit() = None;
    }

    /// Counts the leader's silence from now on. An exit that this node has seen stays recorded.
    pub(crate) fn restart_election_timeout(&self) {
        self.0.leader_contact.record_confirmed(Duration::ZERO);
    }

    /// Returns whether this node has not heard from any leader for a long time. openraft doesn't
    /// notice this: it reports the last leader until there is a new one.
    pub(crate) fn is_leaderless(&self) -> bool {
        let silence = self.0.leader_contact.age();
        let limit = 2 * self.0.timing.election_timeout + self.0.write_delay.extra_timeout();
        silence.unwrap_or_else(|| self.0.started.elapsed()) >= limit
    }

    /// Returns the number of responding voters if a majority has been unreachable for longer than
    /// `limit`, or `None` otherwise.
    pub(crate) fn quorum_lost_for(&self, limit: Duration) -> Option<RespondingVoterCount> {
        let streak = self.0.failed_pre_votes.lock().clone()?;
        let has_leader = self.time_since_leader_contact() < self.0.timing.lease;
        (!has_leader && streak.time > limit).then_some(streak.turnout)
    }

    /// Records that a majority of the voters is reachable.
    fn record_quorum(&self) {
        *self.0.failed_pre_votes.lock() = None;
    }

    /// Records that too few voters responded to the pre-vote that began at `began`.
    fn record_no_quorum(&self, turnout: RespondingVoterCount, began: Instant) {
        let now = Instant::now();
        let timing = self.0.timing;
        // Cap the time that is counted for one pre-vote and the pause before it. A longer interval
        // means that the process was suspended.
        let longest = pre_vote_timeout(timing.lease) + timing.pre_vote_pause_max();

        let mut streak = self.0.failed_pre_votes.lock();
        let (time_so_far, counted_until) = match streak.as_ref() {
            Some(streak) => (streak.time, streak.last),
            None => (Duration::ZERO, began),
        };
        *streak = Some(FailedPreVoteStreak {
            turnout,
            last: now,
            time: time_so_far + now.duration_since(counted_until).min(longest),
        });
    }

    /// Returns how long ago this node last heard from a leader, or `Duration::MAX` if it never has.
    pub(crate) fn time_since_leader_contact(&self) -> Duration {
        self.0.leader_contact.age().unwrap_or(Duration::MAX)
    }

    /// Prevents this node from campaigning for the given duration.
    pub(crate) fn pause(&self, time: Duration) {
        let until = Instant::now() + time;
        let mut paused_until = self.0.paused_until.lock();
        *paused_until = (*paused_until).max(Some(until));
    }

    /// Prevents this node from campaigning until the winner of an election that has just begun can
    /// have contacted it.
    fn pause_for_election(&self) {
        self.pause(self.0.timing.lease + self.0.write_delay.extra_timeout());
    }

    /// Forbids or allows campaigning against a leader that this node rejects. The ban no longer
    /// applies once that leader has been silent for the election timeout.
    pub(crate) fn set_campaign_ban(&self, is_banned: bool) {
        self.0.is_campaign_banned.store(is_banned, Ordering::SeqCst);
    }

    /// Steps down if this node is the leader, and never campaigns again.
    pub(crate) async fn retire(&self) {
        self.0.is_retired.store(true, Ordering::SeqCst);
        if self.0.raft.metrics().borrow_watched().state == ServerState::Leader {
            // Ignore the error: it means that Raft has stopped, which is reported elsewhere.
            let _ = self.forget_leader().await;
        }
    }

    fn is_retired(&self) -> bool {
        self.0.is_retired.load(Ordering::SeqCst)
    }

    /// Waits until Raft has stored its vote, and returns it, or
    /// `None` if Raft has ended. The vote in Raft's metrics is older while a write is in progress.
    async fn stored_vote(&self) -> Option<Vote> {
        self.0
            .raft
            .with_raft_state(|state| *state.vote_ref())
            .await
            .ok()
    }

    /// Returns whether this node still votes for the node and term of `vote`, and the leader is
    /// still silent.
    async fn is_election_due(&self, vote: Vote) -> bool {
        // Ignore `committed`. A restarted leader has it on its disk, but not in Raft's memory.
        let stored = self.stored_vote().await;
        stored.is_some_and(|stored| stored.leader_id == vote.leader_id) && self.is_lease_over()
    }

    /// Campaigns when an election is due, and steps down as leader without a majority. Never
    /// returns.
    pub(crate) async fn run(self) {
        tokio::select! {
            biased;
            never = self.watch_leader_exits() => match never {},
            never = self.run_elections() => match never {},
        }
    }

    async fn run_elections(&self) -> ! {
        let timing = self.0.timing;
        let mut refusals = 0;
        let mut leader_since = None;
        let mut last_vote: Option<Vote> = None;

        loop {
            #[cfg(debug_assertions)]
            super::planted_panic::panic_if_triggered();

            let metrics = self.0.raft.metrics().borrow_watched().clone();
            let has_vote_changed = last_vote.is_some_and(|last| last != metrics.vote);
            last_vote = Some(metrics.vote);
            if has_vote_changed {
                // An election is in progress, and with slow disks its winner stays silent for a
                // while.
                self.pause(self.0.write_delay.extra_timeout());
            }

            let pause = match self.next_step(&metrics, refusals, &mut leader_since).await {
                ElectionStep::Wait(time) => {
                    refusals = 0;
                    time
                }
                ElectionStep::Refused => {
                    refusals += 1;
                    let longest = exponential_backoff(
                        timing.short_pause(),
                        refusals,
                        timing.pre_vote_pause_max(),
                    );
                    longest / 2 + random_up_to(longest / 2)
                }
                // Wait longer than an election takes, plus jitter, so that two candidates don't
                // campaign at the same time.
                ElectionStep::Campaigning => timing.lease + random_up_to(timing.lease),
            };

            let due = Instant::now() + pause;
            // Ignore the error: a timeout is the usual end of the pause.
            let _ = tokio::time::timeout_at(due, self.0.exit_noticed.notified()).await;
            // Waking up this late means that the process was suspended.
            if due.elapsed() >= PAUSE_MIN {
                self.0.resumptions.record(());
            }
        }
    }

    /// Runs one iteration of the election loop. `refusals` is the number of consecutive failed
    /// pre-votes. `leader_since` keeps, between the calls, when this node became the leader.
    async fn next_step(
        &self,
        metrics: &RaftMetrics<TypeConfig>,
        refusals: u32,
        leader_since: &mut Option<Instant>,
    ) -> ElectionStep {
        let Timing {
            lease,
            election_timeout,
        } = self.0.timing;

        if metrics.state == ServerState::Leader {
            let since = *leader_since.get_or_insert_with(Instant::now);
            self.record_quorum();
            self.step_down_if_needed(metrics, since).await;
            return ElectionStep::Wait(lease);
        }
        *leader_since = None;

        if self.is_retired() {
            return ElectionStep::Wait(lease);
        }
        // Only a voter can campaign.
        let Some(electorate) = Electorate::new(metrics) else {
            return ElectionStep::Wait(lease);
        };

        let now = Instant::now();
        if let Some(until) = *self.0.paused_until.lock()
            && until > now
        {
            return ElectionStep::Wait((until - now).min(lease));
        }

        let election_timeout = election_timeout + self.0.write_delay.extra_timeout();
        let silence = self.time_since_leader_contact();
        if self.0.is_campaign_banned.load(Ordering::SeqCst) && silence < election_timeout {
            return ElectionStep::Wait(lease);
        }

        // During the lease, campaign only if the leader's process is known to have exited.
        if silence < lease {
            let exit = *self.leader_exit();
            if let Some(exit) = exit {
                return self
                    .replace_exited_leader(exit, &electorate, metrics.vote)
                    .await;
            }

            self.record_quorum();
            // Add jitter, so that the nodes don't all campaign at the same time.
            let jitter = random_up_to(self.0.timing.short_pause());
            return ElectionStep::Wait(lease - silence + jitter);
        }

        // The lease is over, but a leader that may still be running gets the whole election
        // timeout.
        let jittered_timeout = election_timeout + random_up_to(lease);
        if silence < jittered_timeout && !self.is_leader_down(metrics).await {
            let left = jittered_timeout.saturating_sub(self.time_since_leader_contact());
            return ElectionStep::Wait(left.min(self.0.timing.leader_probe_interval()));
        }

        self.campaign_after_pre_vote(&electorate, metrics.vote, refusals)
            .await
    }

    /// Holds a pre-vote, and campaigns if a majority would vote for this node and its vote is still
    /// `vote`. `refusals` is the number of consecutive failed pre-votes.
    async fn campaign_after_pre_vote(
        &self,
        electorate: &Electorate,
        vote: Vote,
        refusals: u32,
    ) -> ElectionStep {
        let lease = self.0.timing.lease;
        if !self.is_election_due(vote).await {
            return ElectionStep::Wait(self.0.timing.short_pause());
        }

        let began = Instant::now();
        let last_log_id = self.0.raft.data_metrics().borrow_watched().last_log;
        let outcome = electorate
            .run_pre_vote(&self.0.dialer, last_log_id, lease, refusals)
            .await;
        match &outcome {
            PreVoteOutcome::Alone(turnout) => self.record_no_quorum(turnout.clone(), began),
            PreVoteOutcome::Won | PreVoteOutcome::Refused => self.record_quorum(),
        }
        if outcome != PreVoteOutcome::Won {
            tracing::debug!("no contact with a leader, and no majority would vote for this node");
            return ElectionStep::Refused;
        }

        // Another election can begin or end during the pre-vote.
        let voting = self.0.voting.lock().await;
        if !self.is_election_due(vote).await {
            return ElectionStep::Wait(self.0.timing.short_pause());
        }

        // Log why the election starts. A committed vote means that this node has followed an
        // elected leader, so that the silence is worth reporting.
        match self.0.leader_contact.age() {
            _ if self.has_leader_exited(vote) => {
                tracing::info!("starting an election: the leader refuses connections");
            }
            Some(silence) if vote.is_committed() => tracing::info!(
                "starting an election: no message from the leader for {} ms",
                silence.as_millis()
            ),
            _ => tracing::debug!("no contact with a leader, starting an election"),
        }

        self.campaign().await;
        drop(voting);
        // Wait until the vote is stored, because the requests are only sent afterwards.
        self.stored_vote().await;
        self.pause_for_election();
        ElectionStep::Campaigning
    }

    /// Campaigns immediately, because the leader transfers leadership to this node.
    ///
    /// # Errors
    ///
    /// [`ClusterError::Local`] if this node must not lead, or if Raft has ended.
    pub(crate) async fn campaign_for_transfer(&self) -> Result<(), ClusterError> {
        if self.is_retired() || self.0.is_campaign_banned.load(Ordering::SeqCst) {
            return Err(ClusterError::Local(LocalFailure::CannotLead));
        }

        self.pause_for_election();
        self.0
            .raft
            .trigger()
            .elect(/* pre_vote */ false)
            .await
            .map_err(ClusterError::raft_stopped)
    }

    /// Starts an election.
    ///
    /// If this node has not heard from a leader since startup, its first campaign uses the Unix
    /// time as the term, which is higher than any term that the cluster has used. This matters if a
    /// majority restarts on older disks and has lost the latest terms. It would otherwise elect
    /// leaders with low terms, and a node that remembers a later term would force each of them to
    /// step down.
    pub(crate) async fn campaign(&self) {
        if self.is_retired() {
            return;
        }

        let unix_time = u64::try_from(Timestamp::now().seconds).unwrap_or(0);
        let is_first = !self.0.has_campaigned.swap(true, Ordering::SeqCst)
            && self.0.leader_contact.age().is_none();
        // Ignore both errors: they mean that Raft has stopped, which is reported elsewhere.
        if is_first && self.term() + 1 < unix_time {
            // The election increments the term, which then equals the Unix time.
            let _ = self.adopt_term(unix_time - 1).await;
        }
        let _ = self.0.raft.trigger().elect(/* pre_vote */ false).await;
    }

    fn term(&self) -> u64 {
        self.0.raft.metrics().borrow_watched().current_term
    }

    /// Returns whether the leader is definitely down: this node knows no other leader, contacting
    /// the leader fails without a timeout, or another node responds at its address. A timeout is
    /// not enough, because the network or a busy machine may cause it.
    async fn is_leader_down(&self, metrics: &RaftMetrics<TypeConfig>) -> bool {
        let membership = metrics.membership_config.membership();
        let leader = metrics
            .current_leader
            .filter(|leader| *leader != metrics.id)
            .and_then(|id| Some((id, membership.get_node(&id)?)));
        let Some((id, member)) = leader else {
            return true;
        };

        let began = Instant::now();
        let limit = self.0.timing.lease;
        match self.0.dialer.describe(&member.cluster_address, limit).await {
            Ok(status) => status.id != id,
            Err(_) => began.elapsed() < limit,
        }
    }

    /// Steps down as leader if this node must never lead again, or if no majority of the voters has
    /// responded for [`LEADER_QUORUM_TIMEOUT`]. A node that must not lead can still be elected if
    /// an older release transfers leadership to it. `since` is when this node became the leader.
    async fn step_down_if_needed(&self, metrics: &RaftMetrics<TypeConfig>, since: Instant) {
        let is_only_voter = metrics.membership_config.membership().voter_ids().count() == 1;
        // Measure the time since a majority last responded, but at most since this node's election.
        let quorum_silence = metrics
            .last_quorum_acked
            .map_or(Duration::MAX, |acknowledged| acknowledged.elapsed())
            .min(since.elapsed());
        let limit = LEADER_QUORUM_TIMEOUT + self.0.write_delay.extra_timeout();
        let has_quorum = is_only_voter || quorum_silence < limit;

        let reason = if self.is_retired() {
            Some("this node does not serve")
        } else if has_quorum {
            None
        } else if !self.0.resumptions.within(limit).is_empty() {
            Some("this process did not run for a while")
        } else {
            Some("no response from a majority of the voters")
        };
        let Some(reason) = reason else {
            return;
        };

        tracing::warn!("stepping down as leader: {reason}");
        if let Err(error) = self.forget_leader().await {
            tracing::warn!(%error, "failed to step down as leader");
        }
    }

    /// Makes this node forget its leader, or step down if it is the leader, so that it votes for
    /// the next candidate.
    pub(crate) async fn forget_leader(&self) -> Result<(), ClusterError> {
        self.adopt_term(self.term() + 1).await
    }

    /// Moves Raft to the later `term`, by making it vote for a node that doesn't exist. Every real
    /// candidate of that term has a higher node ID, and can still get this node's vote.
    async fn adopt_term(&self, term: u64) -> Result<(), ClusterError> {
        let highest_log_id = new_log_id(u64::MAX, NodeId::MAX, u64::MAX);
        let request = VoteRequest::new(Vote::new(term, PLACEHOLDER_NODE_ID), Some(highest_log_id));
        self.vote_without_lease(request).await.map(drop)
    }

    /// Passes `request` to Raft as part of a leadership transfer, for which openraft ignores its
    /// own lease. That lease is far longer than this node's (see `Settings::openraft_config`).
    async fn vote_without_lease(
        &self,
        mut request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, ClusterError> {
        request.leadership_transfer_from = self.stored_vote().await;
        let response = self.0.raft.vote(request).await;
        response.map_err(ClusterError::raft_stopped)
    }

    /// Calls [`Self::forget_leader`] so that this node can vote again. Fails with `NotLeader` if
    /// this node follows a leader other than `leader`, because the request then comes from a former
    /// leader.
    pub(crate) async fn forget_leader_if_current(
        &self,
        leader: NodeId,
    ) -> Result<(), ClusterError> {
        let current = self.0.raft.metrics().borrow_watched().current_leader;
        if current.is_none_or(|current| current == leader) {
            self.forget_leader().await
        } else {
            Err(ClusterError::NotLeader)
        }
    }
}
