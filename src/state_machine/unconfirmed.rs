//! The keys and rights that a node may use while it has no quorum.
//!
//! After a power cut, a node doesn't know which entries at the end of its log are committed. It
//! uses only its applied state, and leaves out everything that one of the later entries removes or
//! restricts.
//!
//! What is left out is called *withdrawn*. A node without a quorum may decrypt with the remaining
//! keys. It encrypts only with [essential keys](crate::EssentialMark).

use std::collections::BTreeSet;

use keswick_crypto::aws_secret_record::parse_name;

use crate::command::Command;
use crate::record::{KeyLocation, PolicyRecord, RecordId, RecordKind, VersionStage};
use crate::state::State;

/// A node's applied state, without what the unapplied end of its log removes or restricts.
pub struct UnconfirmedState {
    applied: State,
    /// The state after the commands that [`Self::add_unapplied`] has received.
    later: State,
    /// Keys, marks of essential keys, policies and identities that must not be used.
    withdrawn: BTreeSet<RecordId>,
    /// Whether the cluster stores its keys itself and restores no snapshot file, in all of these
    /// states.
    is_usable: bool,
}

impl UnconfirmedState {
    /// Starts with the `applied` state and no unapplied entries.
    pub fn new(applied: State) -> Self {
        Self {
            is_usable: has_all_keys(&applied),
            later: applied.clone(),
            withdrawn: BTreeSet::new(),
            applied,
        }
    }

    /// Takes the next unapplied command into account. A later command doesn't undo a restriction,
    /// because it may be uncommitted.
    pub fn add_unapplied(&mut self, command: &Command) {
        let (_, changes) = self.later.apply(command);
        self.is_usable &= has_all_keys(&self.later);

        let withdrawn = changes
            .iter()
            .filter_map(|change| self.withdrawal(&change.id))
            .collect::<Vec<_>>();
        self.withdrawn.extend(withdrawn);
    }

    /// Returns whether a node may use this state at all.
    pub fn is_usable(&self) -> bool {
        self.is_usable
    }

    /// Returns the applied state. Check [`Self::has_key`] before using one of its keys.
    pub fn applied(&self) -> &State {
        &self.applied
    }

    /// Returns whether the key `name` exists, and may be used as it is in the applied state.
    pub fn has_key(&self, name: &str) -> bool {
        self.applied.key(name).is_some() && self.is_intact(RecordKind::Key, name)
    }

    /// Returns whether the key `name` is essential, so that it may also encrypt.
    pub fn is_essential(&self, name: &str) -> bool {
        let mark = self.applied.essential_mark(name);
        mark.is_some_and(|mark| mark.ended_by.is_none())
            && self.is_intact(RecordKind::Essential, name)
    }

    /// Returns whether `identity` still has all rights that `policy` gives it in the applied state.
    pub fn keeps_rights(&self, identity: &str, policy: &str) -> bool {
        self.is_intact(RecordKind::Identity, identity)
            && self.is_intact(RecordKind::Admin, identity)
            && self.is_intact(RecordKind::Policy, policy)
    }

    fn is_intact(&self, kind: RecordKind, name: &str) -> bool {
        !self.withdrawn.contains(&RecordId::new(kind, name))
    }

    /// Returns the ID to add to `withdrawn` after the record `id` has changed, or `None` if the
    /// change removes and restricts nothing.
    fn withdrawal(&self, id: &RecordId) -> Option<RecordId> {
        let before = &self.applied;
        let after = &self.later;
        let name = id.name.as_str();

        // A policy or an assignment that only the later state has is withdrawn too. That does no
        // harm, because only the applied state is used.
        let is_kept = match id.kind {
            RecordKind::Policy => before
                .policy(name)
                .zip(after.policy(name))
                .is_some_and(|(before, after)| allows_as_much(before, after)),
            RecordKind::Identity => before
                .identity(name)
                .zip(after.identity(name))
                .is_some_and(|(before, after)| before.policy == after.policy),
            RecordKind::Admin => after.admin(name).is_some(),
            RecordKind::Essential => {
                let mark = after.essential_mark(name);
                mark.is_some_and(|mark| mark.ended_by.is_none())
            }
            // If the change restricts any part of a key, the whole key is withdrawn.
            _ => {
                let key = self.withdrawn_key(id.key_name()?)?;
                return Some(RecordId::new(RecordKind::Key, key));
            }
        };

        (!is_kept).then(|| id.clone())
    }

    /// Returns the name of the key that must not be used after a record of the key `changed` has
    /// changed, or `None` if all keys stay usable.
    fn withdrawn_key<'a>(&self, changed: &'a str) -> Option<&'a str> {
        // The secrets with which AWS KMS clients sign their requests are derived from one key, the
        // clients key. To replace a secret, the cluster creates another key, whose special name
        // contains the name of the clients key. If such a key is new, the applied state would still
        // accept the replaced secret, so withdraw the clients key.
        if let Some((clients_key, _)) = parse_name(changed)
            && self.applied.key(changed).is_none()
        {
            return Some(clients_key);
        }

        self.is_restricted(changed).then_some(changed)
    }

    /// Returns whether the key `name` of the applied state, or one of its versions, is disabled or
    /// removed in the later state.
    fn is_restricted(&self, name: &str) -> bool {
        let before = &self.applied;
        let after = &self.later;
        let Some(key) = before.key(name) else {
            return false;
        };

        let is_same_key = after
            .key(name)
            .is_some_and(|later| later.request_id == key.request_id);
        let became_disabled =
            after.settings(name).is_disabled && !before.settings(name).is_disabled;
        if !is_same_key || became_disabled {
            return true;
        }

        let decrypts = |stage| matches!(stage, VersionStage::Added | VersionStage::Used);
        after.version_records_of(name).any(|(number, version)| {
            !decrypts(version.stage) && before.stage(name, number).is_some_and(decrypts)
        })
    }
}

/// Returns whether `state` holds all keys: the cluster is bootstrapped, stores its keys itself, and
/// is not in the middle of a restore.
fn has_all_keys(state: &State) -> bool {
    state.cluster_id().is_some()
        && state.key_location() == KeyLocation::InCluster
        && state.restore_in_progress().is_none()
}

/// Returns whether the policy `after` certainly allows everything that `before` allows.
fn allows_as_much(before: &PolicyRecord, after: &PolicyRecord) -> bool {
    before.allow.iter().all(|rule| after.allow.contains(rule))
        && after.deny.iter().all(|rule| before.deny.contains(rule))
}

#[cfg(test)]
mod tests {
    use keswick_base::clock::Timestamp;
    use keswick_crypto::aws_secret_record::name_of;

    use super::*;
    use crate::test_samples::{apply_ops, command_of, new_key, new_version, rotated_key};
    use crate::{AssignmentRecord, EssentialChange, Op, SettingChange, VersionChange};

    fn unconfirmed(applied: &State, unapplied: &[Op]) -> UnconfirmedState {
        let mut state = UnconfirmedState::new(applied.clone());
        for op in unapplied {
            state.add_unapplied(&command_of([op.clone()]));
        }
        state
    }

    #[test]
    fn a_key_is_used_unless_an_unapplied_entry_restricts_it() {
        let (mut applied, key) = rotated_key();
        let name = || "key".to_owned();
        let setting = |change| Op::ChangeSetting {
            name: name(),
            key,
            change,
        };
        let essential = |change| Op::ChangeEssentialKey {
            name: name(),
            change,
        };
        let disable_version = Op::ChangeVersion {
            name: name(),
            key,
            number: 1,
            change: VersionChange::Disable,
        };

        for (unapplied, is_used) in [
            (vec![], true),
            (vec![new_key("other"), new_version(key, 3)], true),
            (vec![setting(SettingChange::RotateEvery(9))], true),
            // The name belongs to another key afterwards.
            (vec![Op::DeleteKey { name: name() }, new_key("key")], false),
            // The second entry may be uncommitted, so it doesn't undo the first.
            (
                [SettingChange::Disable, SettingChange::Enable]
                    .map(setting)
                    .to_vec(),
                false,
            ),
            (vec![disable_version], false),
            // The AWS secrets that are derived from the key are replaced.
            (vec![new_key(&name_of("key", 1))], false),
        ] {
            let state = unconfirmed(&applied, &unapplied);
            assert_eq!(state.has_key("key"), is_used, "{unapplied:?}");
            assert!(state.is_usable() && !state.has_key("other"));
        }

        let (mark, end) = (EssentialChange::Mark(key), EssentialChange::End);
        assert!(!unconfirmed(&applied, &[essential(mark)]).is_essential("key"));
        apply_ops(&mut applied, [essential(mark)]);
        assert!(unconfirmed(&applied, &[essential(mark)]).is_essential("key"));
        let ended = unconfirmed(&applied, &[end, mark].map(essential));
        assert!(ended.has_key("key") && !ended.is_essential("key"));
    }

    #[test]
    fn a_right_is_used_unless_an_unapplied_entry_restricts_it() {
        let rules = |rules: &str| {
            rules
                .split_whitespace()
                .map(str::to_owned)
                .collect::<Vec<_>>()
        };
        // `allow` and `deny` are lists of rules, separated by spaces.
        let policy = |name: &str, allow, deny| Op::PutPolicy {
            name: name.to_owned(),
            policy: PolicyRecord {
                allow: rules(allow),
                deny: rules(deny),
                created_at: Timestamp::ZERO,
                created_by: String::new(),
            },
        };
        let assign = |policy: &str| Op::AssignIdentity {
            identity: "app".to_owned(),
            assignment: AssignmentRecord {
                policy: policy.to_owned(),
                created_at: Timestamp::ZERO,
                created_by: String::new(),
            },
        };

        let (mut applied, _) = rotated_key();
        let rights = [policy("own", "/a /b", "/c"), policy("other", "", "")];
        apply_ops(&mut applied, rights.into_iter().chain([assign("own")]));

        let (name, identity) = ("own".to_owned(), "app".to_owned());
        for (unapplied, is_used) in [
            (policy("own", "/a /b /d", ""), true),
            (policy("other", "/a", "/b"), true),
            (assign("own"), true),
            (policy("own", "/a", "/c"), false),
            (policy("own", "/a /b", "/c /d"), false),
            (assign("other"), false),
            (Op::DeletePolicy { name }, false),
            (Op::DeleteIdentity { identity }, false),
        ] {
            let state = unconfirmed(&applied, std::slice::from_ref(&unapplied));
            assert_eq!(state.keeps_rights("app", "own"), is_used, "{unapplied:?}");
        }
    }
}
