//! The runs that `cargo test` plays. `.ci/run` also searches fixed and new seeds for a minute.

use libtest_mimic::{Failed, Trial};

use crate::harness::rng::Rng;
use crate::launch::Run;
use crate::shrink::explain;

/// Seeds that have found faults of the product or of the simulation.
const PAST_FAILURES: &[(&str, u64)] = &[
    ("no_task_spins_after_a_stop_or_during_a_snapshot", 0),
    ("a_restarted_follower_serves_no_deleted_key", 4),
    ("a_restarted_leader_serves_no_deleted_key", 796),
    ("a_removed_leader_rejects_membership_changes", 27),
    ("a_higher_vote_does_not_stop_a_leader", 103),
    ("a_snapshot_does_not_shorten_a_pending_purge", 137),
    ("a_half_removed_leader_rejects_membership_changes", 55),
    ("a_late_copy_of_a_rejected_request_has_no_effect", 285),
    (
        "a_node_that_is_paused_at_its_start_serves_no_deleted_key",
        789,
    ),
    ("a_node_does_not_trust_its_first_message", 9583),
    ("a_new_leader_does_not_resend_committed_entries", 10747),
    ("the_operator_notices_a_late_removal", 20317),
];

pub(crate) fn all() -> Vec<Trial> {
    let mut trials = vec![
        Trial::test("a_new_seed_violates_no_invariant", || {
            passes(Run::of(new_seed()))
        }),
        Trial::test(
            "a_seed_always_produces_the_same_trace",
            a_seed_always_produces_the_same_trace,
        ),
    ];
    trials.extend(
        PAST_FAILURES
            .iter()
            .map(|(name, seed)| Trial::test(*name, || passes(Run::of(*seed)))),
    );
    trials
}

/// Returns a random seed that is short enough to type.
fn new_seed() -> u64 {
    Rng::random_seed() >> 16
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
        ..Run::of(new_seed())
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
