//! Trace contexts of the traced [proposals](keswick_state_machine::Proposal) that pass through this
//! node's log.
//!
//! A trace context can't be part of the log, whose bytes must be equal on all nodes and in all
//! versions. This table keeps it by request ID instead, and the leader sends it to followers in the
//! headers of the message that carries the entry (ADR 15). Proposals that are not in the table
//! produce no spans.
//!
//! A log entry can hold several proposals. A traced proposal gets three consecutive spans:
//! `raft.append` until its entry is durable on this node, `raft.commit` until the entry is about to
//! be applied, and `raft.apply`.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use keswick_base::trace::TraceContext;
use keswick_state_machine::{LoggedCommand, RequestId};
use keswick_telemetry::traces::{entry_span, resume};
use openraft::EntryPayload;
use parking_lot::{Mutex, MutexGuard};
use tracing::Span;

use crate::type_config::Entry;

/// Maximum number of trace contexts that a node keeps. The oldest is dropped first.
const TRACED_PROPOSALS_MAX: usize = 256;

/// Trace contexts for this node's traced Raft proposals. Clones share the same table.
#[derive(Clone, Default)]
pub struct TracedProposals(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// Whether any proposal was ever traced. If not, readers skip the lock.
    is_used: AtomicBool,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    proposals: HashMap<RequestId, TracedProposal>,
    /// Request IDs, oldest first. IDs are kept after their proposal is applied, because lagging
    /// followers still need the trace context.
    order: VecDeque<RequestId>,
}

struct TracedProposal {
    context: TraceContext,
    /// Span for the quorum wait. It starts when the entry is durable on this node and ends when the
    /// entry is applied.
    commit: Span,
}

impl TracedProposals {
    /// Registers a request for tracing. Its spans become children of the given trace context.
    pub fn register(&self, id: RequestId, context: TraceContext) {
        // The commit span starts later, in `AppendSpans::finish`.
        let commit = Span::none();
        let mut table = self.table();
        if table
            .proposals
            .insert(id, TracedProposal { context, commit })
            .is_none()
        {
            table.order.push_back(id);
        }

        if table.order.len() > TRACED_PROPOSALS_MAX
            && let Some(oldest) = table.order.pop_front()
        {
            table.proposals.remove(&oldest);
        }

        drop(table);
        self.0.is_used.store(true, Ordering::Release);
    }

    /// Returns the IDs and trace contexts of the traced requests in `entries`, in order.
    pub fn contexts_of(&self, entries: &[Entry]) -> Vec<(RequestId, TraceContext)> {
        if !self.0.is_used.load(Ordering::Acquire) {
            return Vec::new();
        }

        let table = self.table();
        request_ids(entries)
            .filter_map(|id| {
                let traced = table.proposals.get(&id)?;
                Some((id, traced.context))
            })
            .collect()
    }

    /// Starts a log append span for each traced proposal in `entries`. The spans end when the
    /// returned value is finished or dropped.
    pub(crate) fn start_append_spans(&self, entries: &[Entry]) -> AppendSpans {
        let start_span = |context| resume(Some(context), || entry_span!("raft.append"));
        let requests = self.contexts_of(entries).into_iter();
        AppendSpans {
            traced: self.clone(),
            spans: requests
                .map(|(id, context)| (id, start_span(context)))
                .collect(),
        }
    }

    /// Ends the commit span and starts an apply span for each traced proposal in `entries`.
    /// Dropping the result ends the apply spans.
    pub(crate) fn start_apply_spans(&self, entries: &[Entry]) -> Vec<Span> {
        self.contexts_of(entries)
            .into_iter()
            .map(|(id, context)| {
                drop(self.replace_commit_span(id, Span::none()));
                resume(Some(context), || entry_span!("raft.apply"))
            })
            .collect()
    }

    /// Replaces the commit span of request `id`. Returns the previous span, or `None` if the
    /// request isn't traced.
    fn replace_commit_span(&self, id: RequestId, span: Span) -> Option<Span> {
        let mut table = self.table();
        let traced = table.proposals.get_mut(&id)?;
        Some(std::mem::replace(&mut traced.commit, span))
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.table.lock()
    }
}

/// Spans of entries that are being written to the log.
pub(crate) struct AppendSpans {
    traced: TracedProposals,
    spans: Vec<(RequestId, Span)>,
}

impl AppendSpans {
    /// Ends the append spans and starts the commit spans. Call this when the entries are durable,
    /// before notifying Raft.
    pub(crate) fn finish(self) {
        for (id, span) in self.spans {
            drop(span);

            // Look the context up again. It is `None` if the table has dropped the proposal since.
            let context = self
                .traced
                .table()
                .proposals
                .get(&id)
                .map(|traced| traced.context);
            let commit = resume(context, || entry_span!("raft.commit"));
            drop(self.traced.replace_commit_span(id, commit));
        }
    }
}

fn request_ids(entries: &[Entry]) -> impl Iterator<Item = RequestId> {
    let commands = entries.iter().filter_map(|entry| match &entry.payload {
        EntryPayload::Normal(command) => Some(command),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    });
    commands.flat_map(LoggedCommand::request_ids)
}
