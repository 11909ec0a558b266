//! The actor that batches proposals into Raft log entries (group commit).
//!
//! While an entry is in flight, the actor queues new proposals, and they form the next entry. One
//! fsync on each node thus serves many clients. A follower batches proposals in the same way, and
//! forwards each batch to the leader in one call.
//!
//! Clients that have just received a response often send their next proposal immediately, so the
//! next entry waits briefly for them. Otherwise the clients would split into two groups and cause
//! twice as many entries.
//!
//! Revocations, which only take access away, have their own queue and their own entries. A nearly
//! full disk still stores them, so they must not wait behind an entry that waits for space.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::{
    Actor, ActorContext, ActorFutureExt, Addr, AsyncContext, Context, Handler, SpawnHandle,
    WrapFuture,
};
use futures_util::future::{BoxFuture, Either};
use keswick_base::limits::{BATCH_BYTES_MAX, BATCH_PROPOSALS_MAX, MAILBOX_CAPACITY};
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_state_machine::{Command, Outcome, Proposal, Reply};
use keswick_storage::{Member, NodeId};
use keswick_telemetry::traces::context_of;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ClientWriteError, RaftError};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::{Instrument as _, Span};

use crate::election::LogWriteLock;
use crate::election::leadership_loss::{until_leadership_confirmed, until_leadership_lost};
use crate::error::{ClusterError, ProposeError};
use crate::local_node::Raft;
use crate::messages::CommittedBatch;
use crate::requests::messages::{Propose, Stop, are_revocations};
use crate::stats::RaftStats;

/// Maximum size of the stored key versions that the proposals in one entry move or delete. A single
/// proposal may exceed it. The limit exists because a node stores an entry that changes many
/// megabytes by copying its whole state.
const MOVED_BYTES_MAX: usize = 1 << 20;

/// How long to wait for another proposal before sending a batch. This equals the timer resolution.
const GATHER_PAUSE: Duration = Duration::from_millis(1);

/// A batch is only delayed to collect more proposals if the previous batch took longer than this to
/// commit.
const GATHER_AFTER: Duration = Duration::from_millis(3);

/// Maximum number of proposals in one queue.
const PROPOSALS_WAITING_MAX: usize = 8 << 10;

type ForwardFuture = BoxFuture<'static, Result<CommittedBatch, ProposeError>>;

/// Function that forwards a command to the given leader, with a timeout.
pub(crate) type ForwardFn =
    Arc<dyn Fn((NodeId, Member), Command, Duration) -> ForwardFuture + Send + Sync>;

/// Handle for submitting proposals to the batching actor.
#[derive(Clone)]
pub(crate) struct Proposer {
    actor: Addr<RaftStoreActor>,
    pub(crate) log_write_lock: LogWriteLock,
}

impl Proposer {
    /// Queues `proposals`, to be forwarded to `leader` if another node is the leader. Once in
    /// flight, proposals are written even if the caller stops waiting. `moved_bytes` is the size of
    /// the stored key versions that they move or delete.
    pub(crate) fn propose(
        &self,
        proposals: Vec<Proposal>,
        moved_bytes: usize,
        leader: Option<(NodeId, Member)>,
        timeout: Duration,
    ) -> Result<oneshot::Receiver<Result<CommittedBatch, ProposeError>>, ClusterError> {
        let (reply, receiver) = oneshot::channel();
        let propose = Propose {
            proposals,
            moved_bytes,
            leader,
            until: Instant::now() + timeout,
            span: Span::current(),
            reply,
        };

        match self.actor.try_send(propose) {
            Ok(()) => Ok(receiver),
            Err(actix::prelude::SendError::Full(_)) => Err(ClusterError::Overloaded),
            Err(actix::prelude::SendError::Closed(_)) => Err(ClusterError::SHUTTING_DOWN),
        }
    }

    /// Stops accepting proposals, and waits for those that are queued or in flight.
    pub(crate) async fn stop(&self) {
        let (reply, receiver) = oneshot::channel();
        if self.actor.try_send(Stop { reply }).is_ok() {
            // Ignore the error: it means that the actor has already stopped.
            let _ = receiver.await;
        }
    }
}

/// Tracks a short delay that collects more proposals before the next batch is sent.
struct BatchDelay {
    /// The delay ends once this many proposals are queued.
    expected: usize,
    /// Number of queued proposals at the last check.
    seen: usize,
    /// Time at which the delay ends even if proposals are still arriving.
    until: Instant,
    /// Timer of the next check.
    timer: SpawnHandle,
}

/// Selects one of the actor's queues.
#[derive(Clone, Copy, PartialEq, Eq)]
enum QueueKind {
    Changes,
    Revocations,
}

/// The number of proposals of one caller, and the channel for their outcomes.
type CallerReply = (usize, oneshot::Sender<Result<CommittedBatch, ProposeError>>);

/// The requests that form one log entry.
struct Batch {
    /// The leader, or `None` if this node is the leader.
    leader: Option<(NodeId, Member)>,
    /// Parent span for the call to the leader.
    span: Span,
    /// Time at which the last caller stops waiting.
    until: Instant,
    proposals: Vec<Proposal>,
    /// The callers, in the order of their proposals.
    replies: Vec<CallerReply>,
}

/// Requests that wait for a log entry. One entry is in flight at a time, so all proposals that
/// arrive in the meantime form the next one.
#[derive(Default)]
struct Queue {
    waiting: VecDeque<Propose>,
    /// Total number of proposals in `waiting`.
    proposals: usize,
    has_entry_in_flight: bool,
}

impl Queue {
    fn is_idle(&self) -> bool {
        !self.has_entry_in_flight && self.waiting.is_empty()
    }

    fn pop(&mut self) -> Option<Propose> {
        let oldest = self.waiting.pop_front()?;
        self.proposals -= oldest.proposals.len();
        Some(oldest)
    }

    /// Returns the oldest request whose caller is still waiting. Drops older, abandoned requests,
    /// because their callers don't expect them to take effect.
    fn next_waiting(&mut self) -> Option<&Propose> {
        while self.waiting.front()?.reply.is_closed() {
            self.pop();
        }
        self.waiting.front()
    }

    /// Takes the oldest requests that are for the same leader and fit into one log entry. Returns
    /// `None` if no request is waiting.
    fn take_batch(&mut self) -> Option<Batch> {
        let first = self.next_waiting()?;
        let leader = first.leader.clone();
        let mut span = first.span.clone();
        let mut until = first.until;
        let leader_id = leader.as_ref().map(|(id, _)| *id);

        let mut proposals = Vec::new();
        let mut replies = Vec::new();
        let mut bytes = 0;
        let mut moved_bytes = 0;
        let has_same_leader =
            |next: &&Propose| next.leader.as_ref().map(|(id, _)| *id) == leader_id;
        while let Some(next) = self.next_waiting().filter(has_same_leader) {
            let next_bytes: usize = next.proposals.iter().map(Proposal::size_hint).sum();
            let is_full = proposals.len() + next.proposals.len() > BATCH_PROPOSALS_MAX
                || bytes + next_bytes > BATCH_BYTES_MAX
                || moved_bytes + next.moved_bytes > MOVED_BYTES_MAX;
            // The first request is always taken, even if it exceeds a limit by itself.
            if is_full && !replies.is_empty() {
                break;
            }

            // This takes the request `next`, so the queue can't be empty.
            let Some(waiter) = self.pop() else {
                break;
            };
            bytes += next_bytes;
            moved_bytes += waiter.moved_bytes;
            until = until.max(waiter.until);
            // A call to the leader has one parent span. Use that of the first traced request.
            if context_of(&span).is_none_or(|context| !context.is_sampled) {
                span = waiter.span;
            }
            replies.push((waiter.proposals.len(), waiter.reply));
            proposals.extend(waiter.proposals);
        }

        Some(Batch {
            leader,
            span,
            until,
            proposals,
            replies,
        })
    }

    /// Fails all queued requests for `leader` with `error`, with which a call to that leader has
    /// just failed. Another call would take just as long to fail.
    fn fail_requests_for(&mut self, leader: NodeId, error: &ClusterError) {
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        let is_for_leader =
            |waiter: &Propose| waiter.leader.as_ref().is_some_and(|(id, _)| *id == leader);
        let (failed, others): (VecDeque<_>, VecDeque<_>) = waiting.partition(is_for_leader);

        for waiter in failed {
            self.proposals -= waiter.proposals.len();
            // Ignore the error: the caller has stopped waiting.
            let _ = waiter.reply.send(Err(error.clone().into()));
        }
        self.waiting = others;
    }
}

/// Actor that owns this node's queues of proposals.
pub(crate) struct RaftStoreActor {
    raft: Raft,
    forward: ForwardFn,
    log_write_lock: LogWriteLock,
    changes: Queue,
    revocations: Queue,
    /// Set while the next batch of `changes` is delayed to collect more proposals.
    batch_delay: Option<BatchDelay>,
    /// Set once a stop was requested. The channel reports that all proposals have finished.
    stopping: Option<oneshot::Sender<()>>,
    stats: Arc<RaftStats>,
    /// Stops the node if the actor ends without a request to stop.
    exit_guard: ActorExitGuard,
}

impl RaftStoreActor {
    /// Starts the actor that writes proposals to `raft`, or sends them to the leader with
    /// `forward`.
    pub(crate) fn start_with(
        raft: Raft,
        forward: ForwardFn,
        stats: Arc<RaftStats>,
        exit_guard: ActorExitGuard,
    ) -> Proposer {
        let log_write_lock = LogWriteLock::default();
        let actor = Self {
            raft,
            forward,
            log_write_lock: Arc::clone(&log_write_lock),
            changes: Queue::default(),
            revocations: Queue::default(),
            batch_delay: None,
            stopping: None,
            stats,
            exit_guard,
        };

        Proposer {
            actor: actor.start(),
            log_write_lock,
        }
    }

    fn queue(&mut self, kind: QueueKind) -> &mut Queue {
        match kind {
            QueueKind::Changes => &mut self.changes,
            QueueKind::Revocations => &mut self.revocations,
        }
    }

    /// Sends the next entry of each queue that has none in flight. If a stop was requested,
    /// completes it once all proposals have finished.
    fn send_next_entries(&mut self, context: &mut Context<Self>) {
        self.send(QueueKind::Revocations, context);

        // Hold back the changes during a delay, until the expected number of proposals is queued.
        if let Some(batch_delay) = &self.batch_delay {
            if self.changes.proposals < batch_delay.expected {
                return;
            }
            context.cancel_future(batch_delay.timer);
            self.batch_delay = None;
        }

        self.send(QueueKind::Changes, context);
        let waiting = self.changes.proposals + self.revocations.proposals;
        self.stats.waiting.store(waiting, Ordering::Relaxed);

        if self.changes.is_idle()
            && self.revocations.is_idle()
            && let Some(reply) = self.stopping.take()
        {
            self.exit_guard.disarm();
            let _ = reply.send(());
            context.stop();
        }
    }

    /// Delays the next batch so that clients that just got a response can submit new proposals.
    /// `client_count` is the number of such clients. The delay ends when proposals stop arriving,
    /// and lasts no longer than the previous commit (`commit_time`).
    fn delay_next_batch(
        &mut self,
        client_count: usize,
        commit_time: Duration,
        context: &mut Context<Self>,
    ) {
        let expected = (client_count + self.changes.proposals).min(BATCH_PROPOSALS_MAX);
        // A single client has no other proposals to share an entry with.
        let expects_more = expected > 1 && expected > self.changes.proposals;
        if expects_more && commit_time > GATHER_AFTER {
            self.batch_delay = Some(BatchDelay {
                expected,
                seen: self.changes.proposals,
                until: Instant::now() + commit_time,
                timer: Self::schedule_batch_check(context),
            });
        }
    }

    /// Checks after [`GATHER_PAUSE`] whether proposals are still arriving. Extends the delay if
    /// they are and time is left, and otherwise sends the batch.
    fn schedule_batch_check(context: &mut Context<Self>) -> SpawnHandle {
        context.run_later(GATHER_PAUSE, |actor, context| {
            let waiting = actor.changes.proposals;
            match &mut actor.batch_delay {
                Some(batch_delay)
                    if waiting > batch_delay.seen && Instant::now() < batch_delay.until =>
                {
                    batch_delay.seen = waiting;
                    batch_delay.timer = Self::schedule_batch_check(context);
                }
                _ => {
                    actor.batch_delay = None;
                    actor.send_next_entries(context);
                }
            }
        })
    }

    /// Writes the next batch of a queue to the log, or forwards it to the leader. Does nothing
    /// while the queue has an entry in flight.
    fn send(&mut self, kind: QueueKind, context: &mut Context<Self>) {
        let queue = self.queue(kind);
        if queue.has_entry_in_flight {
            return;
        }
        let Some(Batch {
            leader,
            span,
            until,
            proposals,
            replies,
        }) = queue.take_batch()
        else {
            return;
        };
        let leader_id = leader.as_ref().map(|(id, _)| *id);

        queue.has_entry_in_flight = true;
        let count = proposals.len();
        let started = Instant::now();
        let raft = self.raft.clone();
        let command = Command { proposals };

        let commit = match leader {
            Some(leader) => {
                let id = leader.0;
                let left = until.saturating_duration_since(started);
                let call = (self.forward)(leader, command, left);
                Either::Left(forward(raft, id, call).instrument(span))
            }
            None => {
                // Only the leader counts the batch, because a forwarded one is batched again there.
                self.stats.batches.observe(count as u64);
                let log_write_lock = Arc::clone(&self.log_write_lock);
                Either::Right(async move {
                    let _guard = log_write_lock.read().await;
                    Ok(write(&raft, command).await?)
                })
            }
        };

        context.spawn(commit.into_actor(self).map(move |result, actor, context| {
            if let (Some(leader), Err(ProposeError::Cluster(error))) = (leader_id, &result) {
                actor.queue(kind).fail_requests_for(leader, error);
            }
            distribute(result, replies);
            actor.queue(kind).has_entry_in_flight = false;
            if kind == QueueKind::Changes {
                actor.delay_next_batch(count, started.elapsed(), context);
            }
            actor.send_next_entries(context);
        }));
    }
}

/// Waits for the response to a forwarded command. Fails with `NotLeader` if `leader` loses
/// leadership first.
async fn forward(
    raft: Raft,
    leader: NodeId,
    call: ForwardFuture,
) -> Result<CommittedBatch, ProposeError> {
    let mut metrics = raft.metrics();
    let leadership_lost = metrics.wait_until(|metrics| metrics.current_leader != Some(leader));
    tokio::select! {
        biased;
        result = call => result,
        _ = leadership_lost => Err(ClusterError::NotLeader.into()),
    }
}

/// Appends `command` to this node's log, and waits until it is committed and applied. Fails with
/// `NotLeader` if this node is not the leader, or loses leadership first.
async fn write(raft: &Raft, command: Command) -> Result<CommittedBatch, ClusterError> {
    until_leadership_confirmed(raft.metrics()).await;
    let leadership_lost = until_leadership_lost(raft.metrics());
    let result = tokio::select! {
        biased;
        result = raft.client_write(command.into()) => result,
        () = leadership_lost => return Err(ClusterError::NotLeader),
    };

    match result {
        Ok(response) => {
            let Reply(outcomes) = response.data;
            Ok(CommittedBatch {
                outcomes,
                log_id: response.log_id,
            })
        }
        // A discarded entry may still be committed. `NotLeader` leaves the result unknown, and
        // causes a retry with the same request IDs.
        Err(RaftError::APIError(
            ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_),
        )) => Err(ClusterError::NotLeader),
        // Only membership changes and preconditions can cause the other errors.
        Err(RaftError::APIError(error)) => Err(ClusterError::proposal_failed(error)),
        Err(RaftError::Fatal(error)) => Err(ClusterError::raft_stopped(error)),
    }
}

/// Sends each caller the outcomes of its own proposals.
fn distribute(result: Result<CommittedBatch, ProposeError>, replies: Vec<CallerReply>) {
    let (mut outcomes, log_id) = match result {
        Ok(committed) => (committed.outcomes.into_iter(), committed.log_id),
        Err(error) => {
            for (_, reply) in replies {
                let _ = reply.send(Err(error.clone()));
            }
            return;
        }
    };

    for (count, reply) in replies {
        let own_outcomes: Vec<Outcome> = outcomes.by_ref().take(count).collect();
        let result = if own_outcomes.len() == count {
            Ok(CommittedBatch {
                outcomes: own_outcomes,
                log_id,
            })
        } else {
            Err(ProposeError::InvalidResponse(
                "an outcome is missing".to_owned(),
            ))
        };
        // Ignore the error: the caller has stopped waiting.
        let _ = reply.send(result);
    }
}

impl Actor for RaftStoreActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        context.set_mailbox_capacity(MAILBOX_CAPACITY);
    }
}

impl Handler<Propose> for RaftStoreActor {
    type Result = ();

    fn handle(&mut self, message: Propose, context: &mut Self::Context) {
        let kind = if are_revocations(&message.proposals) {
            QueueKind::Revocations
        } else {
            QueueKind::Changes
        };
        let count = message.proposals.len();
        let refusal = if self.stopping.is_some() {
            Some(ClusterError::SHUTTING_DOWN)
        } else if self.queue(kind).proposals + count > PROPOSALS_WAITING_MAX {
            Some(ClusterError::Overloaded)
        } else {
            None
        };
        if let Some(error) = refusal {
            let _ = message.reply.send(Err(error.into()));
            return;
        }

        let queue = self.queue(kind);
        queue.proposals += count;
        queue.waiting.push_back(message);
        self.send_next_entries(context);
    }
}

impl Handler<Stop> for RaftStoreActor {
    type Result = ();

    fn handle(&mut self, message: Stop, context: &mut Self::Context) {
        self.stopping = Some(message.reply);
        self.send_next_entries(context);
    }
}

#[cfg(test)]
mod tests;
