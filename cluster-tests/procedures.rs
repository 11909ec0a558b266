//! Plays the procedures of the manual with the mistakes that people make under stress.
//!
//! A case is one mistake in one step of a procedure from `data/procedures`. Afterwards every acknowledged key must be
//! usable on every member, also after all nodes were killed. Until then, each failure must have a message for which
//! `data/procedures/advice.toml` knows what to do.
//!
//! By default, the test plays [`FIXED_CASES`]. `KES_PROCEDURES=TEXT` plays all cases whose names contain one of the
//! comma-separated texts, so `/` selects every case.

mod definition;
mod operator;
mod site;

use std::sync::Mutex;

use self::definition::Procedure;
use self::operator::{Mistake, Operator};
use crate::harness::machine::prerequisite::assert_isolated;
use crate::harness::random::rng::Rng;
use crate::harness::random::seed::fault_seed;

/// Cases that are played by default: each kind of mistake, in the procedures that most easily lose keys.
const FIXED_CASES: &[&str] = &[
    "lost-majority/move-data/interrupted",
    "replace-member/remove/repeated",
    "restore-snapshot/copy-root-key/wrong-node",
    "rotate-root-key/add-key/left-out",
    "set-up-shares/create-root-key/interrupted",
    "two-clusters/join/left-out",
];

/// Number of cases that are played at the same time.
const THREADS: usize = 4;

/// A procedure, the index of one of its steps, and the mistake that is made in that step.
#[derive(Clone, Copy)]
struct Case<'a>(&'a Procedure, usize, Mistake);

impl Case<'_> {
    fn name(self) -> String {
        let Self(procedure, step, mistake) = self;
        let step = &procedure.steps[step].name;
        format!("{}/{step}/{}", procedure.name, mistake.as_str())
    }

    /// Plays the case in its own thread, and returns whether it has passed.
    fn passes(self, seed: u64) -> bool {
        let Self(procedure, step, mistake) = self;
        let play = || Operator::new(procedure, Rng::new(seed)).play(step, mistake);
        let played = std::thread::scope(|scope| scope.spawn(play).join());
        match &played {
            Ok(messages) => eprintln!("passed: {}, by following {messages:?}", self.name()),
            Err(_) => eprintln!(
                "FAILED: KES_PROCEDURES={} KES_FAULT_SEED={seed}",
                self.name()
            ),
        }
        played.is_ok()
    }
}

fn all_cases(procedures: &[Procedure]) -> Vec<Case<'_>> {
    let mut cases = Vec::new();
    for procedure in procedures {
        for (index, step) in procedure.steps.iter().enumerate() {
            let mistakes = Mistake::possible_in(step);
            cases.extend(mistakes.map(|mistake| Case(procedure, index, mistake)));
        }
    }
    cases
}

#[test]
#[ignore = "needs a mount namespace"]
fn a_mistake_in_a_procedure_loses_no_key() {
    assert_isolated();
    let seed = fault_seed();
    let procedures = Procedure::load_all();
    let mut cases = all_cases(&procedures);
    match std::env::var("KES_PROCEDURES") {
        Ok(texts) => cases.retain(|case| texts.split(',').any(|text| case.name().contains(text))),
        Err(_) => {
            cases.retain(|case| FIXED_CASES.contains(&case.name().as_str()));
            assert_eq!(
                cases.len(),
                FIXED_CASES.len(),
                "a fixed case no longer exists"
            );
        }
    }
    assert!(!cases.is_empty(), "KES_PROCEDURES selects no case");

    let (waiting, failed) = (Mutex::new(cases.iter()), Mutex::new(Vec::new()));
    let next = || waiting.lock().expect("cases").next();
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                for case in std::iter::from_fn(next).filter(|case| !case.passes(seed)) {
                    failed.lock().expect("names").push(case.name());
                }
            });
        }
    });

    let failed = failed.into_inner().expect("names");
    assert!(failed.is_empty(), "of {} cases: {failed:#?}", cases.len());
}
