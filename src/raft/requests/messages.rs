//! Messages of the actor that batches proposals.

use actix::Message;
use keswick_state_machine::Proposal;
use keswick_storage::{Member, NodeId};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::Span;

use crate::error::ProposeError;
use crate::messages::CommittedBatch;

/// Asks the actor to append proposals to the log in a batch, or to forward them to the leader.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Propose {
    /// The proposals, at most [`keswick_base::limits::BATCH_PROPOSALS_MAX`].
    pub(crate) proposals: Vec<Proposal>,
    /// Size of the stored key versions that the proposals move or delete.
    pub(crate) moved_bytes: usize,
    /// The leader, or `None` if this node is the leader.
    pub(crate) leader: Option<(NodeId, Member)>,
    /// Time at which the caller stops waiting.
    pub(crate) until: Instant,
    /// Parent span for the call to the leader.
    pub(crate) span: Span,
    /// Receives one outcome per proposal, and the ID of the log entry.
    pub(crate) reply: oneshot::Sender<Result<CommittedBatch, ProposeError>>,
}

/// Returns whether all of `proposals` only take access away.
pub(crate) fn are_revocations(proposals: &[Proposal]) -> bool {
    !proposals.is_empty() && proposals.iter().all(|proposal| proposal.op.is_revocation())
}

/// Asks the actor to stop accepting proposals. It replies once the pending ones have finished.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Stop {
    pub(crate) reply: oneshot::Sender<()>,
}
