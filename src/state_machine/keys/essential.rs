//! The rules for [essential keys](EssentialMark).
//!
//! A node without a quorum learns of no changes, so it may go on encrypting with an essential key
//! for ever. Neither the key nor one of its versions can therefore be removed. The essential mark
//! is removed in two steps. First it is *ended*, and each node stops encrypting without a quorum
//! once it has applied that change. The mark is deleted when all nodes have confirmed this.

use serde::{Deserialize, Serialize};

use crate::apply::Batch;
use crate::command::RequestId;
use crate::outcome::{Outcome, Rejection};
use crate::record::RecordKind;
use crate::record_map::Map;
use crate::state::{Record, State};

/// Maximum number of essential keys in a cluster.
pub const ESSENTIAL_KEYS_MAX: usize = 64;

/// Maximum number of names in [`EssentialMark::former_members`]. Further names can be dropped
/// safely: as long as the list is not empty, the operator must confirm the removal of the essential
/// mark.
const FORMER_MEMBERS_MAX: usize = 16;

/// An *essential mark*: the record that makes a key essential. With an *essential key*, a node also
/// encrypts, and generates data keys and HMACs, while it has no quorum. With all other keys, such a
/// node can at most decrypt.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EssentialMark {
    /// ID of the request that has ended the essential mark, or `None` while nodes may rely on it.
    pub ended_by: Option<RequestId>,
    /// Names of the former members that have never confirmed that they stopped serving, and may
    /// still rely on the essential mark.
    pub former_members: Vec<String>,
}

/// A change to the [`EssentialMark`] of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum EssentialChange {
    /// Makes the key essential. Holds the ID of the request that created the key.
    Mark(RequestId),
    /// Stops nodes from relying on the essential mark. The key still can't be removed.
    End,
    /// Deletes the essential mark that the request with this ID has ended.
    Delete(RequestId),
}

impl Record for EssentialMark {
    const KIND: RecordKind = RecordKind::Essential;
    const COUNT_MAX: usize = ESSENTIAL_KEYS_MAX;

    fn map(state: &mut State) -> &mut Map<Self> {
        &mut state.essential
    }
}

impl State {
    /// Returns the essential mark of the key `name`, which may have ended, or `None` if the key is
    /// not essential.
    pub fn essential_mark(&self, name: &str) -> Option<&EssentialMark> {
        self.essential.get(name)
    }

    /// Iterates over the names and marks of the essential keys.
    pub fn essential_keys(&self) -> impl Iterator<Item = (&str, &EssentialMark)> {
        self.essential
            .iter()
            .map(|(name, mark)| (name.as_str(), mark))
    }
}

impl Batch<'_> {
    /// Applies `change` to the essential mark of the key `name`. `id` is the ID of the request that
    /// asks for the change.
    pub(crate) fn change_essential(
        &mut self,
        id: RequestId,
        name: &str,
        change: EssentialChange,
    ) -> Result<Outcome, Rejection> {
        self.state.key(name).ok_or(Rejection::NotFound)?;

        match (change, self.state.essential_mark(name).cloned()) {
            (EssentialChange::Mark(key), mark) => {
                self.check_key(name, key)?;
                // If the key already has an essential mark, cancel its end, and keep its former
                // members.
                let mark = EssentialMark {
                    ended_by: None,
                    ..mark.unwrap_or_default()
                };
                self.put(name, mark)?;
            }
            // The key is not essential, which is what the request asks for.
            (EssentialChange::End | EssentialChange::Delete(_), None) => {}
            (EssentialChange::End, Some(mut mark)) => {
                // An essential mark that has already ended keeps the ID of the first request.
                mark.ended_by.get_or_insert(id);
                self.put(name, mark)?;
            }
            (EssentialChange::Delete(ended_by), Some(mark)) if mark.ended_by == Some(ended_by) => {
                self.remove::<EssentialMark>(name)?;
            }
            // The key has been marked again since the members confirmed the end.
            (EssentialChange::Delete(_), Some(_)) => return Err(Rejection::Essential),
        }

        Ok(Outcome::Done)
    }

    /// Checks that no node without a quorum may still encrypt with the key `name`.
    pub(crate) fn check_not_essential(&self, name: &str) -> Result<(), Rejection> {
        match self.state.essential_mark(name) {
            Some(_) => Err(Rejection::Essential),
            None => Ok(()),
        }
    }

    /// Adds `member` to the former members that may still use each essential key.
    pub(crate) fn add_former_user(&mut self, member: &str) -> Result<(), Rejection> {
        // Iterate over a cheap clone of the map, because the loop changes the original.
        for (name, mark) in self.state.essential.clone().iter() {
            let names = &mark.former_members;
            if names.len() < FORMER_MEMBERS_MAX && !names.iter().any(|other| other == member) {
                let mut mark = mark.clone();
                mark.former_members.push(member.to_owned());
                self.put(name, mark)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_samples::{apply_ops, member, rotated_key};
    use crate::{Op, VersionChange, image};

    fn change(change: EssentialChange) -> Op {
        let name = "key".to_owned();
        Op::ChangeEssentialKey { name, change }
    }

    fn ended_by(state: &State) -> RequestId {
        let mark = state.essential_mark("key").expect("a mark");
        mark.ended_by.expect("an ended mark")
    }

    #[test]
    fn nothing_destroys_an_essential_key_until_its_mark_is_deleted() {
        let (mut state, key) = rotated_key();
        let name = || "key".to_owned();
        let version = |change| Op::ChangeVersion {
            name: name(),
            key,
            number: 1,
            change,
        };
        let (deleted_at, hours) = (keswick_base::clock::Timestamp::ZERO, 1);
        let destructive = [
            version(VersionChange::Remove(1)),
            Op::RemoveKey {
                name: name(),
                deleted_at,
                hours,
            },
            Op::RemoveKeyRestorably {
                name: name(),
                deleted_at,
                hours,
            },
            Op::DeleteKey { name: name() },
            Op::BeginMigration {
                into_cluster: false,
            },
            Op::AddRemovedKey {
                name: name(),
                key: 0,
                to: key,
                gives_hmac: true,
            },
        ];
        apply_ops(&mut state, [version(VersionChange::Disable)]);

        for step in [EssentialChange::Mark(key), EssentialChange::End] {
            assert_eq!(apply_ops(&mut state, [change(step)]), [Outcome::Done]);
            for outcome in apply_ops(&mut state, destructive.clone()) {
                assert_eq!(outcome, Outcome::Rejected(Rejection::Essential));
            }
        }

        let delete = change(EssentialChange::Delete(ended_by(&state)));
        let outcomes = apply_ops(&mut state, [delete, Op::DeleteKey { name: name() }]);
        assert_eq!(outcomes, [Outcome::Done, Outcome::Deleted]);
    }

    #[test]
    fn a_confirmation_counts_only_for_the_end_that_it_confirms() {
        let (mut state, key) = rotated_key();
        let mark_and_end = [EssentialChange::Mark(key), EssentialChange::End].map(change);
        apply_ops(&mut state, mark_and_end.clone());
        let delete = change(EssentialChange::Delete(ended_by(&state)));
        apply_ops(&mut state, mark_and_end);
        let outcomes = apply_ops(&mut state, [delete]);
        assert_eq!(outcomes, [Outcome::Rejected(Rejection::Essential)]);
    }

    #[test]
    fn a_mark_remembers_silent_former_members_and_is_in_raft_snapshots_only() {
        let (mut state, key) = rotated_key();
        let members = [1, 2].map(|node| Op::PutMember {
            record: member(node),
        });
        apply_ops(&mut state, members);
        let ends = [
            Op::ConfirmMemberStopped { node: 1 },
            Op::ExpireMember { node: 2 },
        ];
        apply_ops(&mut state, [change(EssentialChange::Mark(key))]);
        apply_ops(&mut state, ends);
        let mark = state.essential_mark("key").expect("a mark");
        assert_eq!(mark.former_members, ["node2"]);
        assert_eq!(state.member_records().count(), 0);

        let mut bytes = Vec::new();
        image::write(&state, &mut bytes).expect("an image");
        assert_eq!(image::read(&mut &bytes[..]).expect("a state"), state);
        assert_eq!(state.for_snapshot().essential_keys().count(), 0);
    }
}
