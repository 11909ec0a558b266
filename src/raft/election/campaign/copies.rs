//! Remembers processes that run on a copy of a member's data directory, such as a cloned virtual
//! machine.
//!
//! A copy has the ID and the log of the member, so it could be elected. No follower could then
//! reach the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keswick_storage::{Member, NodeId};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::limits::CLUSTER_NODES_MAX;
use crate::messages::ProcessId;

/// How long a copy is remembered after it and the original were last seen at the same time.
const COPY_EXPIRY: Duration = Duration::from_secs(30);

/// How long a copy must have been seen before it is reported. A delayed call from the process that
/// a member ran before its restart also looks like a copy.
const REPORT_DELAY: Duration = Duration::from_secs(3);

/// The copies that have called this node recently.
#[derive(Default)]
pub(super) struct MemberCopies(Mutex<BTreeMap<(NodeId, ProcessId), MemberCopy>>);

struct MemberCopy {
    name: String,
    first_seen: Instant,
    last_seen: Instant,
    is_reported: bool,
}

impl MemberCopies {
    /// Records that `process` has called as `member`, while another process responds at the
    /// member's address.
    pub(super) fn record(&self, node: NodeId, process: ProcessId, member: &Member) {
        let mut copies = self.recent();
        let now = Instant::now();
        if copies.len() >= CLUSTER_NODES_MAX && !copies.contains_key(&(node, process)) {
            copies.pop_first();
        }

        let new_copy = || MemberCopy {
            name: member.name.clone(),
            first_seen: now,
            last_seen: now,
            is_reported: false,
        };
        let copy = copies.entry((node, process)).or_insert_with(new_copy);
        copy.last_seen = now;

        if now - copy.first_seen >= REPORT_DELAY && !copy.is_reported {
            copy.is_reported = true;
            tracing::warn!(
                "a copy of member {} runs at another address than {}, and gets no votes; stop the \
                 copy",
                member.name,
                member.cluster_address
            );
        }
    }

    /// Records that `process` responds at the address of `node`, so it is not a copy.
    pub(super) fn remove(&self, node: NodeId, process: Option<ProcessId>) {
        if let Some(process) = process {
            self.recent().remove(&(node, process));
        }
    }

    pub(super) fn contains(&self, node: NodeId, process: Option<ProcessId>) -> bool {
        process.is_some_and(|process| self.recent().contains_key(&(node, process)))
    }

    /// Returns the names of the members whose copies have been reported in the log.
    pub(super) fn names(&self) -> BTreeSet<String> {
        let copies = self.recent();
        copies
            .values()
            .filter(|copy| copy.is_reported)
            .map(|copy| copy.name.clone())
            .collect()
    }

    /// Locks the map, and drops the copies that have expired.
    fn recent(&self) -> MutexGuard<'_, BTreeMap<(NodeId, ProcessId), MemberCopy>> {
        let mut copies = self.0.lock();
        copies.retain(|_, copy| copy.last_seen.elapsed() < COPY_EXPIRY);
        copies
    }
}
