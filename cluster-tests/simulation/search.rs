//! Plays a range of seeds. A progress file lets the search continue after an interruption.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::launch::{Run, play_all};
use crate::plan::{FINAL_SCENARIOS, Scenario};
use crate::run::plan_of;
use crate::shrink::explain;
use crate::world::timeline::Millis;

#[derive(Debug, clap::Args)]
pub(crate) struct Search {
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// The number of seeds.
    #[arg(long, default_value_t = 200)]
    count: u64,
    /// Start no further run after this many seconds.
    #[arg(long)]
    seconds: Option<u64>,
    /// The number of runs at a time [default: the number of processors].
    #[arg(long)]
    jobs: Option<NonZero<usize>>,
    /// Add a line "SEED MILLISECONDS DIGEST" to this file for each run that passes, and skip the seeds that it has.
    #[arg(long)]
    progress: Option<PathBuf>,
    /// Play only the seeds that end with this scenario, such as TwoSites.
    #[arg(long, value_parser = final_scenario)]
    ending: Option<Scenario>,
    /// What to do when a run fails.
    #[arg(long, value_enum, default_value_t = OnFailure::Shrink)]
    on_failure: OnFailure,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
enum OnFailure {
    /// Stop, and search for a shorter run that fails in the same way.
    Shrink,
    /// Print the seed and stop.
    Stop,
    /// Print the seed and play the other seeds.
    Continue,
}

/// Simulated time and trace digest of each seed that has passed.
type Progress = BTreeMap<u64, (Millis, String)>;

fn final_scenario(name: &str) -> Result<Scenario, String> {
    FINAL_SCENARIOS
        .iter()
        .find(|scenario| format!("{scenario:?}") == name)
        .copied()
        .ok_or(format!("expected one of {FINAL_SCENARIOS:?}"))
}

impl Search {
    fn is_selected(&self, seed: u64) -> bool {
        self.ending
            .is_none_or(|scenario| plan_of(seed).0.step_of(scenario).is_some())
    }

    /// Plays the seeds. Returns a summary, or the explanation of a failure.
    pub(crate) fn run(&self) -> Result<String, String> {
        let seeds = self.from..self.from.saturating_add(self.count);
        let earlier = self
            .progress
            .as_deref()
            .map_or(Ok(Progress::new()), read_progress)?;
        let open = |path| {
            OpenOptions::new()
                .create(true)
                .append(true)
                .open(path)
                .map_err(|error| file_error(path, &error))
        };
        let mut file = self.progress.as_deref().map(open).transpose()?;

        let mut passed: Vec<Millis> = earlier
            .range(seeds.clone())
            .map(|(_, (simulated, _))| *simulated)
            .collect();
        let (mut counts, mut failures) = (BTreeMap::<String, u64>::new(), Vec::new());

        let deadline = self
            .seconds
            .map(|seconds| Instant::now() + Duration::from_secs(seconds));
        let jobs = self
            .jobs
            .or_else(|| std::thread::available_parallelism().ok())
            .map_or(1, NonZero::get);

        play_all(
            seeds
                .filter(|seed| !earlier.contains_key(seed) && self.is_selected(*seed))
                .map(Run::of),
            jobs,
            |run, report| {
                if let Some(violation) = report.violation {
                    let summary = violation
                        .details
                        .lines()
                        .take(2)
                        .collect::<Vec<_>>()
                        .join(" ");
                    eprintln!(
                        "seed {} violates {:?}: {summary}",
                        run.seed, violation.invariant
                    );
                    failures.push((run, violation));
                } else {
                    passed.push(report.simulated);
                    if let Some(file) = &mut file {
                        let line = format!("{} {} {}\n", run.seed, report.simulated, report.digest);
                        file.write_all(line.as_bytes())
                            .expect("a writable progress file");
                    }
                }
                for (what, count) in report.counts {
                    *counts.entry(what).or_default() += count;
                }
                (self.on_failure == OnFailure::Continue || failures.is_empty())
                    && deadline.is_none_or(|deadline| Instant::now() < deadline)
            },
        );

        let counts: String = counts
            .iter()
            .map(|(what, count)| format!("{count:>10}  {what}\n"))
            .collect();
        let hours = Duration::from_millis(passed.iter().sum()).as_secs_f64() / 3600.0;
        let summary = format!(
            "{counts}{} seeds have passed, in {hours:.1} simulated hours",
            passed.len()
        );
        match failures.pop() {
            None => Ok(summary),
            Some(_) if self.on_failure != OnFailure::Shrink => {
                Err(format!("{summary}; {} have failed", failures.len() + 1))
            }
            Some((run, violation)) => Err(explain(run, violation)),
        }
    }
}

fn file_error(path: &Path, error: &dyn std::fmt::Display) -> String {
    format!("progress file '{}': {error}", path.display())
}

/// Reads a progress file, which may be missing. Plays some of its seeds again, to check that this program would have
/// written the same.
fn read_progress(path: &Path) -> Result<Progress, String> {
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        text => text.map_err(|error| file_error(path, &error))?,
    };

    let parse = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [seed, simulated, digest] => Some((
            seed.parse().ok()?,
            (simulated.parse().ok()?, digest.to_owned()),
        )),
        _ => None,
    };
    let progress: Progress = text
        .lines()
        .zip(1..)
        .map(|(line, number)| {
            parse(line).ok_or_else(|| {
                file_error(
                    path,
                    &format!("line {number} is not \"SEED MILLISECONDS DIGEST\""),
                )
            })
        })
        .collect::<Result<_, _>>()?;

    match progress
        .iter()
        .take(3)
        .find(|(seed, (_, digest))| Run::of(**seed).play().digest != *digest)
    {
        Some((seed, _)) => Err(file_error(
            path,
            &format!("seed {seed} now has another trace, so the code has changed; use a new file"),
        )),
        None => Ok(progress),
    }
}
