//! Compares the planner with its predecessor.

use std::collections::BTreeMap;
use std::mem::discriminant;

use proptest::strategy::{Strategy as _, ValueTree as _};
use proptest::test_runner::TestRunner;

use super::histories::{Action, histories};
use super::*;

/// Decrypts the ciphertexts of `op`, which differ by their nonces.
fn opened(mut op: Op, state: &State, name: &str) -> Op {
    let open = |number, sealed: &mut Sealed| {
        if !sealed.is_empty() {
            let value = open_version(&seals(), state, name, number, sealed).unwrap();
            *sealed = Sealed::from(value.expose().to_vec());
        }
    };
    match &mut op {
        Op::CreateKey { record, .. } => open(1, &mut record.versions[0].sealed),
        Op::AddVersion { number, record, .. } | Op::MergeVersion { number, record, .. } => {
            open(*number, &mut record.sealed);
        }
        Op::MergeKeys { keys, .. } => {
            for key in keys {
                let record = match &mut key.record {
                    MergedRecord::Current(record, _) => record,
                    MergedRecord::Removed(removed) => &mut removed.key,
                };
                let first = &mut record.versions[0].sealed;
                open(1, first);
                // The placeholder of an erased version is random, apart from its HMAC key.
                if key
                    .versions
                    .iter()
                    .any(|(number, version)| *number == 1 && version.stage == VersionStage::Erased)
                    && let Ok(version) = KeyVersion::decode(first)
                {
                    *first = Sealed::from(version.hmac.unwrap().bytes().to_vec());
                }
                for (number, version) in &mut key.versions {
                    open(*number, &mut version.sealed);
                }
            }
        }
        _ => {}
    }
    op
}

#[test]
fn both_planners_give_the_same_plans() {
    let mut runner = TestRunner::deterministic();
    let strategy = histories();
    let mut seen = BTreeMap::<String, usize>::new();
    for round in 0..10_000 {
        let mut histories = strategy.new_tree(&mut runner).unwrap().current();
        if histories.level == KEY_MERGES_LEVEL && round % 4 == 0 {
            histories.level = KEY_VERSIONS_LEVEL;
        } else if histories.kind == KeyKind::Encryption && histories.level == 6 && round % 4 == 0 {
            histories.kind = KeyKind::ImportedFromVault;
        }
        let name = histories.name();
        let (snapshot, mut cluster) = histories.states();
        if round % 10 == 1 {
            cluster = histories.empty_cluster();
        }
        if round % 40 == 2 {
            histories.perform_all(
                &mut cluster,
                &[Action::Remove, Action::Create].repeat(KEY_REMOVED_MAX),
            );
        }

        let (snapshot, seals) = (snapshot.state.for_snapshot(), seals());
        for _ in 0..4 {
            let state = cluster.state.clone();
            let sides = Sides::new(&snapshot, &state, &seals, name);
            let mut count = |what: String| *seen.entry(what).or_default() += 1;
            let found = match histories.kind {
                KeyKind::Secret => cases::cases(&sides, secrets::counterpart_of_secret),
                _ => cases::cases(&sides, cases::counterpart_of_key),
            };
            for (source, case) in found.unwrap() {
                use cases::Case::{InUse, Missing, RemovedInCluster, RemovedOnBothSides, Replaced};
                count(format!("{name} {:?}", discriminant(&case)));
                let (owner, diverged) = match case {
                    _ if histories.kind == KeyKind::Secret => continue,
                    InUse(same)
                    | RemovedInCluster(same)
                    | RemovedOnBothSides(same)
                    | Replaced(same) => {
                        let numbers =
                            key_comparison::diverged_versions(&sides, source, same).unwrap();
                        (
                            same.owner_or_id(),
                            sides.versions_as_added_key(source, &numbers).unwrap(),
                        )
                    }
                    Missing => (source.id(), None),
                    _ => continue,
                };
                let added = sides.snapshot.added_to(source.id()).chain(&diverged);
                for (_, case) in cases::added_cases(&sides, added, owner).unwrap() {
                    count(format!("added {:?}", discriminant(&case)));
                }
            }

            let old = former::plan(&snapshot, &state, &seals, name).unwrap();
            let new = plan(&snapshot, &state, &seals, name).unwrap();
            assert_eq!(
                (
                    old.is_deleted,
                    &old.conflicts,
                    old.has_unknown_secret,
                    old.has_unknown_removed_secret,
                    old.has_unknown_settings
                ),
                (
                    new.is_deleted,
                    &new.conflicts,
                    new.has_unknown_material,
                    new.has_unknown_removed_material,
                    new.has_unknown_settings
                ),
                "{histories:?}"
            );
            let open = |op: &Op| opened(op.clone(), &state, name);
            let old_steps = old
                .steps
                .iter()
                .map(|step| (open(&step.op), step.request_id, step.is_current));
            let new_steps = new
                .steps
                .iter()
                .map(|step| (open(&step.op), step.request_id, step.usage == Usage::InUse));
            assert_eq!(
                Vec::from_iter(old_steps),
                Vec::from_iter(new_steps),
                "{histories:?}"
            );

            if new.steps.is_empty() {
                break;
            }
            for step in new.steps {
                cluster.propose(step.request_id, step.op);
            }
        }
    }

    println!("{seen:#?}");
    assert_eq!(seen.len(), 9 + 9 + 6);
}

#[test]
fn five_merges() {
    for case in 1..=5 {
        let name = if case < 4 { "k" } else { "/m/s" };
        let value = |json| {
            SecretValue {
                origin: [0; 16],
                json,
            }
            .encode()
        };
        let mut s = TestCluster::new(1, 6);
        if case < 4 {
            s.create(name);
        } else {
            s.create_of_kind(name, KeyKind::Secret, &value("1"));
        }
        let mut c = s.fork();
        match case {
            1 => {
                s.rotate(name);
                s.rotate(name);
                c.rotate(name);
            }
            2 => {
                s.rotate(name);
                c.remove(name);
                c.create(name);
            }
            3 => {
                let id = s.remove(name);
                s.create(name);
                s.add(name, id);
                c.remove(name);
            }
            _ => {
                s.add_version(name, &value("2"));
                s.add_version(name, &value("3"));
                if case == 4 {
                    c.withdraw_version(name, 1, 1);
                } else {
                    c.add_version(name, &value("x"));
                }
            }
        }
        let mut plan = c.plan(&s, name);
        for step in plan.steps.drain(..) {
            println!("{:?} {:.70}", step.usage, format!("{:?}", step.op));
        }
        println!("{case} {plan:?}");
    }
}
