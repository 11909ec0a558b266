//! Compares the memory that the replicated state needs with the limits that the members report.
//! Consensus never depends on the result.
//!
//! A member that has reported no limit since this node's start doesn't limit the growth of the
//! state.

use std::collections::BTreeMap;

use keswick_base::memory::needed_bytes;
use keswick_state_machine::State;

use crate::peers::Peers;
use crate::view::ClusterView;

/// The smallest memory limit of all members.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemoryLimit {
    /// Name of a member that has this limit.
    pub member: String,
    /// Memory that the member may use.
    pub bytes: u64,
}

impl Peers {
    /// Sets the memory that this node may use.
    pub fn set_memory_limit(&self, bytes: Option<u64>) {
        self.memory_limit.publish(bytes);
    }

    /// Returns the memory limit that this node reports, or `None` if it has none or only warns.
    pub(crate) fn reported_memory_limit(&self) -> Option<u64> {
        if self.local.settings.enforces_memory_limit {
            **self.memory_limit.load()
        } else {
            None
        }
    }

    /// Returns the smallest memory limit for warnings. Unlike [`Self::smallest_memory_limit`], it
    /// includes this node's limit even if the node doesn't enforce it.
    pub(crate) fn memory_limit_for_warnings(&self) -> Option<u64> {
        let reported = self.smallest_memory_limit().map(|limit| limit.bytes);
        reported.into_iter().chain(**self.memory_limit.load()).min()
    }

    /// Returns the memory limits that the members have reported, by their names. The last report of
    /// an unreachable member counts, because that member has to start again.
    pub fn memory_limits(&self) -> BTreeMap<String, u64> {
        let view = self.local.view();
        self.limits_of_members(&view)
            .map(|(bytes, name)| (name.clone(), bytes))
            .collect()
    }

    /// Returns the smallest of the [`Self::memory_limits`], or `None` if there is none.
    pub fn smallest_memory_limit(&self) -> Option<MemoryLimit> {
        let view = self.local.view();
        let (bytes, name) = self.limits_of_members(&view).min()?;
        Some(MemoryLimit {
            member: name.clone(),
            bytes,
        })
    }

    fn limits_of_members<'a>(
        &self,
        view: &'a ClusterView,
    ) -> impl Iterator<Item = (u64, &'a String)> {
        view.members.iter().filter_map(|member| {
            let bytes = if member.id == view.node_id {
                self.reported_memory_limit()
            } else {
                self.last_reports.of(member.id)?.memory_limit
            };
            Some((bytes?, &member.member.name))
        })
    }

    /// Returns the memory that each member needs for this node's state.
    pub fn needed_memory_bytes(&self) -> u64 {
        needed_bytes(self.local.with_state(State::peak_memory_bytes))
    }
}
