//! The runs that `cargo test` plays. `.ci/run` plays more fixed seeds, and `.ci/search` new ones.

use libtest_mimic::{Failed, Trial};

use crate::launch::Run;
use crate::plan::{FINAL_SCENARIOS, Scenario};
use crate::run::plan_of;
use crate::shrink::explain;

/// Seed of the tests for which any seed will do.
const SEED: u64 = 2;

/// Regression tests: each seed fails if a past fault is reintroduced. The comments name the faults in
/// `cluster-tests/rigs/simulation/planted.toml`, and `plant.py` prints their current seeds.
const PAST_FAILURES: &[(&str, u64)] = &[
    // retries-spin-after-stop, cleanup-spins-during-snapshot, new-leader-is-up-to-date,
    // follower-of-new-leader-is-up-to-date, first-message-is-trusted
    ("nothing_spins_and_no_restarted_node_serves_deleted_keys", 0),
    // rejected-request-takes-effect
    ("a_late_copy_of_a_rejected_request_has_no_effect", 1),
    // purge-ignores-members
    ("a_member_that_is_cut_off_serves_no_purged_key", 5),
    // three-sets-of-voters
    ("voters_can_change_during_an_unfinished_change", 12),
    // openraft itself prevents these three faults, so they are not planted.
    ("a_half_removed_leader_does_not_panic", 46),
    ("a_snapshot_does_not_shorten_a_pending_purge", 6),
    ("a_higher_vote_does_not_stop_a_leader", 47),
    // Fails if the leader keeps writing during a transfer of leadership. That fault is not planted.
    (
        "leadership_moves_over_a_slow_link_during_writes",
        3_782_257_440,
    ),
    // These seeds have found faults of the simulated operator, which are not planted.
    ("the_operator_waits_for_a_forwarded_removal", 2052),
    ("the_operator_waits_for_a_purge", 4744),
    ("the_operator_upgrades_a_node_before_adding_it", 6903),
];

pub(crate) fn all() -> Vec<Trial> {
    let mut trials = vec![
        Trial::test("an_ordinary_seed_violates_no_invariant", || {
            passes(Run::of(SEED))
        }),
        Trial::test(
            "a_seed_always_produces_the_same_trace",
            a_seed_always_produces_the_same_trace,
        ),
    ];
    trials.extend(
        PAST_FAILURES
            .iter()
            .map(|(name, seed)| slow_trial(*name, || passes(Run::of(*seed)))),
    );
    trials.extend(FINAL_SCENARIOS.iter().map(|scenario| {
        slow_trial(format!("final_scenario::{scenario:?}"), || {
            passes_alone(*scenario)
        })
    }));
    trials
}

/// Creates a test that plain `cargo test` ignores. The output shows the kind of a test, so the kind gives the reason.
fn slow_trial(
    name: impl Into<String>,
    run: impl FnOnce() -> Result<(), Failed> + Send + 'static,
) -> Trial {
    Trial::test(name, run)
        .with_kind("slow: .ci/run runs it")
        .with_ignored_flag(true)
}

/// Plays only `scenario` of the first three seeds that end with it.
fn passes_alone(scenario: Scenario) -> Result<(), Failed> {
    let runs = (0..).filter_map(|seed| {
        let step = plan_of(seed).0.step_of(scenario)?;
        Some(Run {
            steps: Some(vec![step]),
            ..Run::of(seed)
        })
    });
    runs.take(3).try_for_each(passes)
}

fn passes(run: Run) -> Result<(), Failed> {
    match run.play().violation {
        Some(violation) => Err(explain(run, violation).into()),
        None => Ok(()),
    }
}

fn a_seed_always_produces_the_same_trace() -> Result<(), Failed> {
    let run = Run {
        steps: Some((0..12).collect()),
        ..Run::of(SEED)
    };
    let other = Run {
        seed: run.seed + 1,
        ..run.clone()
    };
    let [first, second, other] = [&run, &run, &other].map(|run| run.play().digest);
    assert_eq!(
        first,
        second,
        "compare two traces of: {} --trace",
        run.command_line()
    );
    assert_ne!(first, other, "the digest doesn't depend on the seed");
    Ok(())
}
