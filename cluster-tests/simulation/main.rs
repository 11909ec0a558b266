//! A deterministic simulation of the cluster: one seed determines the faults, the requests and the order of everything
//! that the nodes do. `src/docs/design/simulation.md` describes it.
//!
//! With the first argument `simulate`, this is the program behind `cluster-tests/rigs/simulation/run.sh`. Otherwise it runs the tests.

#![expect(
    clippy::expect_used,
    clippy::panic,
    reason = "all of this is test code"
)]
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "this program prints its results"
)]

mod clients;
mod cluster;
mod faults;
mod invariants;
mod key_lifecycle;
mod launch;
mod node;
mod operator;
mod plan;
mod report;
mod run;
mod scenarios;
mod search;
mod shrink;
mod slow_cluster;
mod tests;
mod timed_faults;
mod trace;
mod world;

/// The parts of the black-box tests' harness that the simulation shares.
#[allow(
    dead_code,
    unused_imports,
    reason = "the black-box tests use more of it, and run its tests"
)]
#[path = "../harness"]
mod harness {
    pub(crate) mod models {
        pub(crate) mod history;
        pub(crate) mod key_group;
        #[path = "../../../src/cluster/in_memory/tests/model.rs"]
        pub(crate) mod key_model;
    }
    pub(crate) mod random {
        pub(crate) mod rng;
    }
}

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use mimalloc::MiMalloc;

use launch::Run;
use search::Search;

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Plays the run of one seed. If it fails, searches for a shorter run that fails in the same way.
#[derive(Parser)]
#[command(
    bin_name = "cluster-tests/rigs/simulation/run.sh",
    args_conflicts_with_subcommands = true,
    arg_required_else_help = true
)]
struct Arguments {
    #[command(flatten)]
    run: Option<Run>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Plays many seeds, and stops at the first failure.
    Search(Search),
    /// Plays a run in this process and in the working directory, and prints its report as JSON.
    #[command(hide = true)]
    Child(Run),
}

fn main() -> ExitCode {
    if std::env::args().nth(1).as_deref() != Some("simulate") {
        return libtest_mimic::run(&libtest_mimic::Arguments::from_args(), tests::all())
            .exit_code();
    }
    let arguments = Arguments::parse_from(std::env::args().skip(1));
    let result = match (arguments.command, arguments.run) {
        (Some(Command::Child(run)), _) => run::play(run.seed, run.steps, run.trace),
        (Some(Command::Search(search)), _) => search.run(),
        (None, run) => replay(run.expect("clap requires a seed")),
    };
    let (Ok(text) | Err(text)) = &result;
    println!("{text}");
    if result.is_ok() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn replay(run: Run) -> Result<String, String> {
    let report = run.play();
    match report.violation {
        None => Ok(format!(
            "passed after {} simulated seconds; trace digest {}",
            report.simulated / 1000,
            report.digest
        )),
        Some(violation) if run.steps.is_some() || run.trace => Err(violation.to_string()),
        Some(violation) => Err(shrink::explain(run, violation)),
    }
}
