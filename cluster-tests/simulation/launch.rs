//! Starts each run in its own process, so that no state passes from one run to the next.

use std::process::{Command, Stdio};
use std::sync::Mutex;

use crate::invariants::Invariant;
use crate::report::{Report, Violation};

/// Selects a run.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Run {
    pub(crate) seed: u64,
    /// Play only these steps of the seed's plan.
    #[arg(long, value_delimiter = ',', num_args = 0..)]
    pub(crate) steps: Option<Vec<usize>>,
    /// Print every event and every request between nodes.
    #[arg(long)]
    pub(crate) trace: bool,
}

impl Run {
    pub(crate) fn of(seed: u64) -> Self {
        Self {
            seed,
            steps: None,
            trace: false,
        }
    }

    fn arguments(&self) -> Vec<String> {
        let mut arguments = vec![self.seed.to_string()];
        if let Some(steps) = &self.steps {
            let steps: Vec<String> = steps.iter().map(usize::to_string).collect();
            arguments.push("--steps".to_owned());
            arguments.extend((!steps.is_empty()).then(|| steps.join(",")));
        }
        arguments.extend(self.trace.then(|| "--trace".to_owned()));
        arguments
    }

    /// Returns the command with which a person repeats this run.
    pub(crate) fn command_line(&self) -> String {
        format!(
            "cluster-tests/rigs/simulation/run.sh {}",
            self.arguments().join(" ")
        )
    }

    /// Plays the run in a new process, and returns its report.
    pub(crate) fn play(&self) -> Report {
        // The nodes' files don't have to reach a disk, so keep them in memory if possible.
        let directory = tempfile::tempdir_in("/dev/shm")
            .or_else(|_| tempfile::tempdir())
            .expect("a directory");
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command
            .args(["simulate", "child"])
            .args(self.arguments())
            .current_dir(&directory)
            .stderr(Stdio::inherit());
        let output = command.output().expect("a process");
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| Report {
            violation: Some(Violation {
                invariant: Invariant::NoPanic,
                details: format!("the run has ended without a report: {}", output.status),
                last_events: Vec::new(),
            }),
            ..Report::default()
        })
    }
}

/// Plays `runs` in `jobs` processes at a time, and passes each report to `on_report`. Starts no further run after
/// `on_report` has returned `false`.
pub(crate) fn play_all(
    runs: impl Iterator<Item = Run> + Send,
    jobs: usize,
    on_report: impl FnMut(Run, Report) -> bool + Send,
) {
    let shared = Mutex::new((Some(runs), on_report));
    let next = || shared.lock().expect("runs").0.as_mut()?.next();
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while let Some(run) = next() {
                    let report = run.play();
                    let (runs, on_report) = &mut *shared.lock().expect("runs");
                    if !on_report(run, report) {
                        *runs = None;
                    }
                }
            });
        }
    });
}
