//! Searches for a shorter run that violates the same invariant, by leaving out steps.

use crate::launch::Run;
use crate::report::Violation;
use crate::run::plan_of;

/// Maximum number of shorter runs that are tried.
const ATTEMPTS_MAX: usize = 150;

/// Leaves out ever smaller groups of steps, as long as the run still fails. Returns the shortest failing run.
pub(crate) fn shrink(mut run: Run, mut violation: Violation) -> (Run, Violation) {
    let mut steps = run
        .steps
        .clone()
        .unwrap_or_else(|| (0..plan_of(run.seed).0.steps.len()).collect());

    let (mut group, mut attempts) = (steps.len().div_ceil(2), 0);
    while group > 0 {
        let before = steps.len();
        // Begin at the end: leaving out a later step doesn't change what happens earlier.
        let mut end = steps.len();
        while end > 0 && attempts < ATTEMPTS_MAX {
            let start = end.saturating_sub(group);
            let fewer = [&steps[..start], &steps[end..]].concat();
            let shorter = Run {
                steps: Some(fewer.clone()),
                ..run.clone()
            };
            if let Some(found) = shorter
                .play()
                .violation
                .filter(|found| found.invariant == violation.invariant)
            {
                (run, violation, steps) = (shorter, found, fewer);
            }
            (end, attempts) = (start, attempts + 1);
        }

        if group > 1 || steps.len() == before {
            group /= 2;
        }
    }
    (run, violation)
}

/// Returns the text that explains a failed run, with the shortest run that fails in the same way.
pub(crate) fn explain(run: Run, violation: Violation) -> String {
    let original = run.command_line();
    let (shortest, violation) = shrink(run, violation);
    let plan = plan_of(shortest.seed).0;
    let steps: Vec<String> = plan
        .steps
        .iter()
        .enumerate()
        .filter(|(number, _)| {
            shortest
                .steps
                .as_ref()
                .is_none_or(|steps| steps.contains(number))
        })
        .map(|(number, step)| format!("{number} {:?}", step.kind))
        .collect();
    format!(
        "{violation}\n{:?}\nsteps: {}\nrepeat the shortest failing run, shown above: {}\nrepeat the original run: {original}",
        plan.setup,
        steps.join(", "),
        shortest.command_line()
    )
}
