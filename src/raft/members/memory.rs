//! Compares the memory that the replicated state needs with the limits that the members report.
//! Consensus never depends on the result.

use keswick_base::memory::needed_bytes;
use keswick_state_machine::State;

use crate::members::Members;

/// The smallest memory limit of all members.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemoryLimit {
    /// Name of a member that has this limit.
    pub member: String,
    /// Memory that the member may use.
    pub bytes: u64,
}

impl Members {
    /// Sets the memory limit that this node reports to the other members.
    pub fn set_memory_limit(&self, bytes: Option<u64>) {
        self.memory_limit.publish(bytes);
    }

    /// Returns the smallest memory limit of the members, or `None` if none has reported one. The
    /// last report of an unreachable member counts, because that member has to start again.
    pub fn smallest_memory_limit(&self) -> Option<MemoryLimit> {
        let view = self.local.view();
        let limits = view.members.iter().filter_map(|member| {
            let bytes = match member.id == view.node_id {
                true => **self.memory_limit.load(),
                false => self.last_reports.of(member.id)?.memory_limit,
            };
            Some((bytes?, &member.member.name))
        });

        limits.min().map(|(bytes, name)| MemoryLimit {
            member: name.clone(),
            bytes,
        })
    }

    /// Returns the memory that each member needs for this node's state.
    pub fn needed_memory_bytes(&self) -> u64 {
        needed_bytes(self.local.with_state(State::peak_memory_bytes))
    }
}
