//! Tracks the log index at which each leader's entries begin.
//!
//! This shows whether two logs have the same history, even after their entries were compacted into
//! Raft snapshots. It works because in Raft, the same entries precede a leader's first entry on
//! every node.
//!
//! A *leader* here is a leader ID: a term together with the node that led in it. Leader IDs ascend
//! along a log.

use serde::{Deserialize, Serialize};

use crate::types::{LeaderId, LogId};

/// Maximum number of past leaders that a node remembers for comparing its log with the current
/// leader's.
const HISTORY_LEADERS_MAX: usize = 1024;

/// ID of each leader's first entry, in log order. The list may start in the middle of a leader's
/// entries; nothing is known about the log before that point.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LeaderHistory(Vec<LogId>);

impl LeaderHistory {
    /// Creates the leader history for a log whose only known entry is `last`.
    pub(crate) fn starting_at(last: LogId) -> Self {
        Self(vec![last])
    }

    /// Creates the list from each leader's first entry. Returns `None` if `firsts` is too long or
    /// not strictly ascending.
    pub fn new(firsts: Vec<LogId>) -> Option<Self> {
        let is_ascending = |pair: &[LogId]| match pair {
            [earlier, next] => earlier.leader_id < next.leader_id && earlier.index < next.index,
            _ => true,
        };
        let is_valid = firsts.len() <= HISTORY_LEADERS_MAX && firsts.windows(2).all(is_ascending);
        is_valid.then_some(Self(firsts))
    }

    /// Returns the first entry of each leader.
    pub fn first_entries(&self) -> &[LogId] {
        &self.0
    }

    /// Records an entry that was appended to the log. Only the first entry of a new leader changes
    /// the list.
    pub(crate) fn record_appended(&mut self, entry: LogId) {
        if self.0.last().map(|first| first.leader_id) == Some(entry.leader_id) {
            return;
        }

        if self.0.len() >= HISTORY_LEADERS_MAX {
            self.0.remove(0);
        }
        self.0.push(entry);
    }

    /// Drops the leaders whose first entry is at `index` or later.
    pub(crate) fn truncate_from(&mut self, index: u64) {
        let kept = self.0.partition_point(|first| first.index < index);
        self.0.truncate(kept);
    }

    /// Returns the leader history up to the log entry `last`. If `last` is not in this history,
    /// returns a history of only `last`.
    pub(crate) fn up_to(&self, last: LogId) -> Self {
        let mut leaders = self.clone();
        leaders.truncate_from(last.index.saturating_add(1));
        match leaders.0.last() {
            Some(first) if first.leader_id == last.leader_id => leaders,
            _ => Self::starting_at(last),
        }
    }

    /// Returns whether the log that this history describes contains `entry`, or `None` if the
    /// history doesn't reach back far enough to tell. `last` is the last entry of this log.
    ///
    /// `entry` comes from another log, whose leader history is `entry_leaders`.
    pub(crate) fn contains_entry(
        &self,
        entry: LogId,
        entry_leaders: &Self,
        last: LogId,
    ) -> Option<bool> {
        let oldest = self.0.first()?;
        let Some(position) = self.position_of(entry.leader_id) else {
            // The entry's leader is not listed. Unless the entry is older than the whole list, that
            // leader has written nothing to this log.
            let precedes_history = entry.leader_id < oldest.leader_id && entry.index < oldest.index;
            return if precedes_history { None } else { Some(false) };
        };

        // The entries of a leader end where those of the next leader begin.
        let next = self.0.get(position + 1);
        let end = next.map_or(last.index, |next| next.index.saturating_sub(1));
        if entry.index > end {
            return Some(false);
        }

        // The start is unknown for the oldest listed leader, so nothing speaks against the entry.
        let Some(start) = self.known_start_of(entry.leader_id) else {
            return Some(true);
        };

        // A leader whose disk was replaced by an older copy may have led in the same term twice, so
        // that its first entry differs between the logs.
        let has_same_start = entry_leaders
            .known_start_of(entry.leader_id)
            .is_none_or(|other_start| other_start == start);
        Some(entry.index >= start.index && has_same_start)
    }

    /// Returns the first entry of `leader`, or `None` if that is not known for certain. The first
    /// item of the list doesn't count, because it may be in the middle of a leader's entries.
    fn known_start_of(&self, leader: LeaderId) -> Option<LogId> {
        match self.position_of(leader)? {
            0 => None,
            position => self.0.get(position).copied(),
        }
    }

    fn position_of(&self, leader: LeaderId) -> Option<usize> {
        self.0
            .binary_search_by_key(&leader, |first| first.leader_id)
            .ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::new_log_id;

    fn log_id(term: u64, index: u64) -> LogId {
        new_log_id(term, 1, index)
    }

    /// Returns the history of a log with `entries`, which are pairs of term and index.
    fn leaders(entries: &[(u64, u64)]) -> LeaderHistory {
        let mut leaders = LeaderHistory::default();
        for (term, index) in entries {
            leaders.record_appended(log_id(*term, *index));
        }
        leaders
    }

    /// Returns leaders of terms 1, 2 and 5, which begin at indexes 0, 10 and 30.
    fn three_leaders() -> LeaderHistory {
        leaders(&[(1, 0), (1, 1), (2, 10), (2, 11), (5, 30), (5, 31)])
    }

    #[test]
    fn the_first_entry_of_each_leader_is_known_until_it_is_removed() {
        let mut history = three_leaders();
        let firsts = [log_id(1, 0), log_id(2, 10), log_id(5, 30)];
        assert_eq!(history.first_entries(), firsts);
        assert_eq!(LeaderHistory::new(firsts.to_vec()), Some(three_leaders()));
        assert_eq!(history.up_to(log_id(2, 10)).first_entries(), &firsts[..2]);
        assert_eq!(history.up_to(log_id(5, 99)).first_entries(), firsts);
        // If the entry is not in the log, nothing is known about earlier leaders.
        assert_eq!(
            history.up_to(log_id(3, 20)),
            LeaderHistory::starting_at(log_id(3, 20))
        );
        history.truncate_from(11);
        assert_eq!(history.first_entries(), &firsts[..2]);
        history.truncate_from(10);
        assert_eq!(history.first_entries(), &firsts[..1]);
    }

    #[test]
    fn an_invalid_leader_list_is_rejected() {
        for firsts in [
            vec![log_id(2, 0), log_id(1, 5)],
            vec![log_id(1, 5), log_id(1, 6)],
            vec![log_id(1, 5), log_id(2, 5)],
            (0..=HISTORY_LEADERS_MAX as u64)
                .map(|n| log_id(n, n))
                .collect(),
        ] {
            assert_eq!(LeaderHistory::new(firsts), None);
        }
    }

    #[test]
    fn a_log_contains_an_entry_within_the_index_range_of_its_leader() {
        let (history, last) = (three_leaders(), log_id(5, 40));
        for (entry, expected) in [
            (log_id(1, 9), Some(true)),
            (log_id(1, 10), Some(false)),
            (log_id(2, 10), Some(true)),
            (log_id(2, 29), Some(true)),
            (log_id(2, 30), Some(false)),
            (log_id(3, 20), Some(false)),
            (log_id(5, 40), Some(true)),
            (log_id(5, 41), Some(false)),
            (log_id(6, 35), Some(false)),
        ] {
            let entry_leaders = LeaderHistory::starting_at(entry);
            assert_eq!(
                history.contains_entry(entry, &entry_leaders, last),
                expected,
                "{entry}"
            );
        }

        // In the entry's log, the leader of term 2 begins at index 12 instead of 10.
        let repeated_term = leaders(&[(1, 0), (2, 12)]);
        assert_eq!(
            history.contains_entry(log_id(2, 15), &repeated_term, last),
            Some(false)
        );
        assert_eq!(
            history.contains_entry(log_id(2, 15), &three_leaders(), last),
            Some(true)
        );
    }

    #[test]
    fn an_entry_before_the_oldest_known_leader_is_unknown() {
        let last = log_id(5, 40);
        let empty = LeaderHistory::default();
        assert_eq!(
            empty.contains_entry(log_id(1, 1), &three_leaders(), last),
            None
        );
        let history = leaders(&[(2, 20), (5, 30)]);
        assert_eq!(
            history.contains_entry(log_id(1, 5), &three_leaders(), last),
            None
        );
        assert_eq!(
            history.contains_entry(log_id(1, 25), &three_leaders(), last),
            Some(false)
        );
        // The oldest known leader may have entries before the first known one.
        assert_eq!(
            history.contains_entry(log_id(2, 15), &three_leaders(), last),
            Some(true)
        );
    }

    #[test]
    fn the_oldest_leaders_are_dropped_first() {
        let many = HISTORY_LEADERS_MAX as u64 + 5;
        let entries: Vec<_> = (0..many).map(|n| (n, n)).collect();
        let history = leaders(&entries);
        assert_eq!(history.first_entries().len(), HISTORY_LEADERS_MAX);
        assert_eq!(history.first_entries().first(), Some(&log_id(5, 5)));
    }
}
