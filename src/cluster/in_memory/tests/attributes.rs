//! Follows descriptions, tags, aliases and the deletion protection through the lifecycle of a key.
//!
//! The number in `Step::Restore` and `Step::Purge` is an index among the removed keys of the name.

use keswick_keystore::command::AliasChange;
use keswick_state_machine::{KeyAttributes, KeyEdit};

use super::*;
use crate::snapshot::restore::MergeConflict;

const ALIAS: &str = "team/backups";

impl ModelHarness {
    /// Returns a cluster with the key "a", which has a tag and the alias [`ALIAS`].
    fn with_attributes() -> Self {
        let harness = run_steps(&[&[Step::Create("a")]]);
        change(&harness.store, "a", Change::Edit(tags(0..1))).expect("tagged");
        harness
            .alias("a", ALIAS, AliasChange::Create)
            .expect("an alias");
        harness
    }

    fn alias(
        &self,
        key_name: &str,
        alias: &str,
        mode: AliasChange,
    ) -> Result<ChangeOutcome, StoreError> {
        change(&self.store, key_name, Change::Alias(alias.to_owned(), mode))
    }

    fn protect(&self, is_protected: bool) {
        let edit = KeyEdit {
            is_protected: Some(is_protected),
            ..KeyEdit::default()
        };
        change(&self.store, "a", Change::Edit(edit)).expect("edited");
    }

    fn attributes(&self, key_name: &str) -> KeyAttributes {
        expect_ready(self.store.get_all(name(key_name), FIRST_VERSION))
            .expect("a key")
            .attributes
    }

    /// Asserts what [`ALIAS`] refers to: `Some((key_name, is_replaced))`, or `None` if the alias
    /// doesn't exist. `is_replaced` means that another key was created under that name.
    #[track_caller]
    fn assert_target(&self, expected: Option<(&str, bool)>) {
        let target = self
            .store
            .raft
            .with_state(|state| state.alias_target(ALIAS));
        assert_eq!(
            target
                .as_ref()
                .map(|target| (&*target.name, target.is_replaced)),
            expected
        );
    }
}

/// Returns an edit that sets one tag for each of `numbers`.
fn tags(numbers: std::ops::Range<u32>) -> KeyEdit {
    KeyEdit {
        tags: numbers
            .map(|number| (number.to_string(), "value".to_owned()))
            .collect(),
        ..KeyEdit::default()
    }
}

#[test]
fn attributes_survive_snapshots_merges_and_removal() {
    for copy_step in [
        Step::Snapshot,
        Step::Backup,
        Step::MergeIntoEmpty,
        Step::RotateRoot,
    ] {
        for (mode, key_name) in [
            (model::RestoreMode::Disabled, "a"),
            (model::RestoreMode::As("b"), "b"),
        ] {
            let mut harness = ModelHarness::with_attributes();
            let before = harness.attributes("a");

            for step in [
                copy_step,
                Step::Delete("a"),
                copy_step,
                Step::Restore("a", 0, mode),
                copy_step,
            ] {
                harness.run(&step);
            }

            assert_eq!(harness.attributes(key_name), before, "{copy_step:?}");
            harness.assert_target(Some((key_name, false)));
        }
    }
}

#[test]
fn a_later_key_with_the_same_name_gets_the_alias_only_together_with_the_removed_key() {
    let add = Step::Restore("a", 0, model::RestoreMode::AddToKey { gives_hmac: false });
    for (last_step, expected) in [
        // The removed key becomes part of the new key, which takes over the alias.
        (add, Some(("a", false))),
        // The alias is deleted together with the removed key.
        (Step::Purge("a", 0), None),
        // The new key is removed too, and the alias stays with the first key.
        (Step::Delete("a"), Some(("a", true))),
    ] {
        let mut harness = ModelHarness::with_attributes();
        harness.run(&Step::Delete("a"));
        harness.run(&Step::Create("a"));
        harness.assert_target(Some(("a", true)));
        assert_eq!(harness.attributes("a"), KeyAttributes::default());
        harness.run(&last_step);
        harness.assert_target(expected);
    }
}

#[test]
fn an_alias_refers_to_one_key() {
    let mut harness = ModelHarness::with_attributes();
    harness.run(&Step::Create("b"));
    harness.run(&Step::Delete("a"));

    // A new alias can't be an existing alias, or the name of a key. The removed key "a" can still
    // be restored, so it keeps its name and its alias.
    for taken in [ALIAS, "a", "b"] {
        assert!(
            matches!(
                harness.alias("b", taken, AliasChange::Create),
                Err(StoreError::Exists)
            ),
            "{taken}"
        );
    }

    // A move must name the key that has the alias. A mismatch looks like a concurrent change of the
    // alias, so the error is transient.
    let take_from =
        |other: &str| harness.alias("b", ALIAS, AliasChange::MoveFrom(other.to_owned()));
    assert!(take_from("other").is_err_and(|error| error.is_transient()));
    take_from("a").expect("moved");
    harness.run(&Step::Purge("a", 0));
    harness.assert_target(Some(("b", false)));

    // A key may take the name of an alias, and the snapshot of such a cluster can be restored and
    // merged.
    harness
        .alias("b", "a", AliasChange::Create)
        .expect("an alias");
    harness.run(&Step::Create("a"));
    for copy_step in [Step::Backup, Step::MergeIntoEmpty] {
        harness.run(&copy_step);
        assert!(
            harness.attributes("b").aliases.contains("a"),
            "{copy_step:?}"
        );
    }
}

#[test]
fn a_merge_keeps_the_aliases_of_the_cluster() {
    let mut harness = ModelHarness::with_attributes();
    let snapshot = harness.store.raft.with_state(State::for_snapshot);

    // An alias that the cluster has deleted stays deleted.
    harness
        .alias("a", ALIAS, AliasChange::Delete)
        .expect("deleted");
    harness.merge(&snapshot);
    harness.assert_target(None);

    // An alias that belongs to another key stays with that key, and is reported as a conflict.
    harness.replace_with_empty_cluster();
    expect_ready(harness.store.create(name("b"), value())).expect("created");
    harness
        .alias("b", ALIAS, AliasChange::Create)
        .expect("an alias");
    let plan = harness
        .store
        .raft
        .with_state(|state| merge_plan::plan(&snapshot, state, &harness.store.seals, "a"));
    assert_eq!(
        plan.expect("a plan").conflicts,
        [MergeConflict::AliasTaken].into()
    );
    harness.merge(&snapshot);
    harness.assert_target(Some(("b", false)));
    assert_eq!(harness.attributes("a").tags, tags(0..1).tags);
}

#[test]
fn a_protected_key_is_not_deleted_in_any_way() {
    let harness = ModelHarness::with_attributes();
    let delete_for_good = || {
        harness.propose(Op::DeleteKey {
            name: "a".to_owned(),
        })
    };
    harness.protect(true);
    for deletion in [Change::Delete, Change::DeleteRestorably] {
        assert!(matches!(
            change(&harness.store, "a", deletion),
            Err(StoreError::Refused(_))
        ));
    }
    assert!(delete_for_good().is_err());
    harness.protect(false);
    delete_for_good().expect("deleted");
    harness.assert_target(None);
}

#[test]
fn keys_with_an_alias_or_a_protection_do_not_leave_the_cluster() {
    let harness = ModelHarness::with_attributes();
    let migrate = || {
        harness.propose(Op::BeginMigration {
            into_cluster: false,
        })
    };
    assert!(migrate().is_err());
    harness
        .alias("a", ALIAS, AliasChange::Delete)
        .expect("deleted");
    harness.protect(true);
    assert!(migrate().is_err());
    harness.protect(false);
    migrate().expect("tags are no obstacle");
}

#[test]
fn attributes_above_the_limits_change_nothing() {
    let harness = ModelHarness::with_attributes();
    let before = harness.store.raft.with_state(State::content_digest);

    // A key can have 50 tags, and "a" already has one.
    let fifty_more_tags = tags(1..51);
    // The attributes of a key can take 15 KiB. This text exceeds that in bytes, though not in
    // characters.
    let long = KeyEdit {
        description: Some("é".repeat(8000)),
        ..KeyEdit::default()
    };
    for (key_name, oversized_change) in [
        ("a", Change::Edit(fifty_more_tags)),
        ("b", Change::CreateWith(value(), long)),
    ] {
        assert!(
            matches!(
                change(&harness.store, key_name, oversized_change),
                Err(StoreError::LimitReached(_))
            ),
            "{key_name}"
        );
    }
    assert_eq!(harness.store.raft.with_state(State::content_digest), before);
}
