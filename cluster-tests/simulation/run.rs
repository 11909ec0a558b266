//! Plays the run of one seed in this process.

use std::panic::PanicHookInfo;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};

use crate::cluster::Cluster;
use crate::harness::models::history::Call;
use crate::harness::random::rng::Rng;
use crate::invariants::Invariant;
use crate::operator::Operator;
use crate::plan::{Plan, StepKind};
use crate::report::{count, fail, finish};
use crate::world::c_library;
use crate::world::timeline::{self, SECOND, now};
use crate::{faults, key_lifecycle, scenarios, trace};

/// Processor time after which a step of a process counts as an endless loop. A step takes milliseconds.
const STEP_PROCESSOR_SECONDS_MAX: i64 = 5;

/// Returns the plan of `seed`, and the random numbers for everything else.
pub(crate) fn plan_of(seed: u64) -> (Plan, Rng) {
    let mut rng = Rng::new(seed);
    (Plan::new(&mut rng.fork()), rng.fork())
}

/// Plays the given steps of `seed`, or all of them, in the working directory, which must be empty. Prints the report
/// and exits the process.
pub(crate) fn play(seed: u64, steps: Option<Vec<usize>>, is_trace_printed: bool) -> ! {
    let is_empty = std::fs::read_dir(".")
        .expect("a directory")
        .next()
        .is_none();
    assert!(
        is_empty,
        "a run replaces files in its working directory, so that directory must be empty"
    );

    // The model of the disks keeps removed files open.
    let files = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: files,
            maximum: files,
        },
    )
    .expect("a limit");

    // Use a new thread, because the standard library seeds the hash maps once per thread.
    let thread = std::thread::Builder::new()
        .stack_size(64 << 20)
        .spawn(move || {
            let (plan, mut rng) = plan_of(seed);
            c_library::simulate(rng.fork());
            trace::start(is_trace_printed);
            std::panic::set_hook(Box::new(|panic: &PanicHookInfo<'_>| {
                fail(Invariant::NoPanic, panic)
            }));
            play_plan(plan, steps.as_deref(), &mut rng);
        });
    drop(thread.expect("a thread"));
    report_endless_loop()
}

/// Ends the run if a process uses much processor time while the simulated time stands still.
fn report_endless_loop() -> ! {
    let processor_seconds = || clock_gettime(ClockId::ProcessCPUTime).tv_sec;
    let mut progress = (now(), processor_seconds());
    loop {
        std::thread::park_timeout(Duration::from_millis(500));
        if now() != progress.0 || !timeline::is_process_executing() {
            progress = (now(), processor_seconds());
        } else if processor_seconds() > progress.1 + STEP_PROCESSOR_SECONDS_MAX {
            fail(
                Invariant::NoEndlessLoop,
                "a task keeps running without ever waiting",
            );
        }
    }
}

fn play_plan(plan: Plan, selected: Option<&[usize]>, rng: &mut Rng) -> ! {
    trace::event(format_args!("{:?}", plan.setup));
    let mut cluster = Cluster::new(plan.setup, rng);
    let mut operator = Operator::new();
    cluster.clients.interval = Some(cluster.setup.request_interval);

    if rng.chance(10) {
        count("leader change after the founding");
        scenarios::kill_founding_leader(&mut cluster);
    }
    // Some runs have faults while the cluster is being founded.
    cluster.run_for(rng.within(0..6 * SECOND));

    for (number, mut step) in plan.steps.into_iter().enumerate() {
        if selected.is_some_and(|selected| !selected.contains(&number)) {
            continue;
        }
        trace::event(format_args!("step {number}"));
        count(&format!("{:?}", step.kind));
        match step.kind {
            StepKind::Fault(fault) => {
                faults::inject(&mut cluster, &mut operator, fault, &mut step.rng);
            }
            StepKind::Scenario(scenario) => {
                scenarios::play(&mut cluster, &mut operator, scenario, &mut step.rng);
            }
        }

        let pause = step
            .rng
            .pick(&[
                0..100,
                100..2 * SECOND,
                SECOND..5 * SECOND,
                SECOND..12 * SECOND,
            ])
            .clone();
        cluster.run_for(step.rng.within(pause));
    }

    operator.restore_health(&mut cluster);
    if cluster.setup.keep_deleted_hours > 0 {
        key_lifecycle::play(&mut cluster, &mut operator, &mut rng.clone().fork());
    }

    read_all_keys(&mut cluster);
    cluster.clients.check_history();

    if cluster.nodes.iter().any(|node| !node.site.is_empty()) {
        count("takeover with lost keys");
        scenarios::sites::takeover_with_lost_keys(&mut cluster, rng);
    } else if rng.chance(30) {
        count("old majority");
        scenarios::old_majority(&mut cluster, rng);
    }

    finish(None)
}

/// Reads every key at every node and compares the states, after all nodes have caught up.
fn read_all_keys(cluster: &mut Cluster) {
    scenarios::quiesce(cluster);
    for name in 0..cluster.clients.names() {
        for node in &cluster.nodes {
            cluster.clients.send(node, Call::LastRead, name);
        }
    }
    scenarios::quiesce(cluster);
    for node in &cluster.nodes {
        cluster
            .observer
            .check_state(node, &node.server().expect("a running node"), true);
    }
}
