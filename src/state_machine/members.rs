//! Records of the members and of former members.
//!
//! A node that is cut off from the cluster may go on serving keys for the duration of its setting
//! `cluster.stale_reads`. The record tells the other nodes that duration. It therefore outlives the
//! removal of the member, until the member confirms that it has stopped, or the duration has
//! passed.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::apply::Batch;
use crate::outcome::{Outcome, Rejection};
use crate::record::RecordKind;
use crate::record_map::Map;
use crate::state::{Record, State};

/// A *member record*: the address and settings of a current or former member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberRecord {
    /// ID of the node.
    pub node: u64,
    /// Name of the member.
    pub name: String,
    /// Address at which other nodes reach the member.
    pub address: String,
    /// The member's `cluster.stale_reads`. `None` for an excluded member that has stopped serving
    /// keys.
    pub stale_reads: Option<Duration>,
    /// The member's `cluster.keep_deleted`, in hours.
    pub keep_deleted_hours: u32,
}

impl Record for MemberRecord {
    const KIND: RecordKind = RecordKind::Member;
    const COUNT_MAX: usize = 4096;

    fn map(state: &mut State) -> &mut Map<Self> {
        &mut state.members
    }
}

fn record_name(node: u64) -> String {
    format!("{node:016x}")
}

impl State {
    /// Iterates over the records of current and former members.
    pub fn member_records(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.values()
    }

    /// Returns the record of `node`, if it has one.
    pub fn member_record(&self, node: u64) -> Option<&MemberRecord> {
        self.members.get(&record_name(node))
    }
}

impl Batch<'_> {
    pub(crate) fn put_member(&mut self, record: &MemberRecord) -> Result<Outcome, Rejection> {
        self.put(&record_name(record.node), record.clone())?;
        Ok(Outcome::Done)
    }

    /// Treats a former member as stopped because its `cluster.stale_reads` has passed, although it
    /// has not confirmed that. It may still use the [essential keys](crate::EssentialMark), so each
    /// of them remembers the member's name.
    pub(crate) fn expire_member(&mut self, node: u64) -> Result<Outcome, Rejection> {
        let record = self.state.member_record(node).ok_or(Rejection::NotFound)?;
        let may_still_serve = record.stale_reads.is_some();
        if may_still_serve {
            self.add_former_user(&record.name.clone())?;
        }
        self.confirm_member_stopped(node)
    }

    /// Deletes the record of a former member that has stopped serving keys.
    ///
    /// A member that a disaster recovery has excluded keeps its record, without `stale_reads`. The
    /// cluster needs its address to check whether it continues as a second cluster.
    pub(crate) fn confirm_member_stopped(&mut self, node: u64) -> Result<Outcome, Rejection> {
        if let Some(record) = self.state.member_record(node)
            && self.state.excludes(node)
        {
            let stopped = MemberRecord {
                stale_reads: None,
                ..record.clone()
            };
            return self.put_member(&stopped);
        }

        self.remove::<MemberRecord>(&record_name(node))?;
        Ok(Outcome::Done)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use keswick_crypto::at_rest::ClusterId;

    use super::*;
    use crate::level::MEMBER_RECORDS_LEVEL;
    use crate::record::Header;
    use crate::{Command, Level, Op, Proposal, codec, image};

    fn record(node: u64) -> MemberRecord {
        MemberRecord {
            node,
            name: "n".to_owned(),
            address: "h:1".to_owned(),
            stale_reads: Some(Duration::from_secs(9)),
            keep_deleted_hours: 24,
        }
    }

    fn state_after(level: Level, ops: impl IntoIterator<Item = Op>) -> State {
        let header = Header {
            cluster_id: Some(ClusterId([1; _])),
            level,
            ..Header::default()
        };
        let mut state = State {
            header: Arc::new(header),
            ..State::default()
        };
        let proposals = (1..)
            .zip(ops)
            .map(|(request_id, op)| Proposal { request_id, op });
        state.apply(&Command {
            proposals: proposals.collect(),
        });
        state
    }

    #[test]
    fn the_encoding_is_stable() {
        let encoded = codec::encode(&record(7)).expect("a small record");
        // Codec version 1, node 7, two strings with their lengths, `Some` of 9 s and 0 ns, 24
        // hours.
        assert_eq!(encoded, b"\x01\x07\x01n\x03h:1\x01\x09\x00\x18");
    }

    #[test]
    fn records_need_their_level_and_are_left_out_of_snapshot_files() {
        let put = || [Op::PutMember { record: record(1) }];
        assert_eq!(
            state_after(MEMBER_RECORDS_LEVEL - 1, put()).member_record(1),
            None
        );
        let (state, mut bytes) = (state_after(MEMBER_RECORDS_LEVEL, put()), Vec::new());
        image::write(&state, &mut bytes).expect("an image");
        let copy = image::read(&mut &*bytes).expect("a state");
        assert_eq!(copy.member_record(1), Some(&record(1)));
        assert_eq!(state.for_snapshot().member_record(1), None);
    }

    #[test]
    fn only_an_excluded_member_keeps_its_address() {
        let put = [1, 2].map(|node| Op::PutMember {
            record: record(node),
        });
        let removal = [1, 2].map(|node| Op::ConfirmMemberStopped { node });
        let ops = put
            .into_iter()
            .chain([Op::Exclude { nodes: vec![2] }])
            .chain(removal);
        let state = state_after(MEMBER_RECORDS_LEVEL, ops);
        let expected = MemberRecord {
            stale_reads: None,
            ..record(2)
        };
        assert_eq!(state.member_records().collect::<Vec<_>>(), [&expected]);
    }
}
