//! Replays a recording and simulates many power cuts.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufReader;

use super::check::{AcknowledgedState, ExpectedLogStates, check};
use super::disk::{Disk, DurabilityRules};
use super::trace::{Call, Event, read};
use super::{Failure, Random, ReplayArgs, workload};

/// Size of two segments of the database file. While it writes less, the engine rarely overwrites older data.
const LONG_WRITE_BYTES: usize = 1 << 20;

/// Maximum number of rounds in which to find an expected data loss. Several may be needed, because power cuts are
/// random and few of them lose data.
const ROUNDS_MAX: u64 = 10;

/// Number of power cuts after each rename of a database.
const CUTS_AFTER_RENAME: usize = 8;

/// Maximum number of findings to print.
const PRINTED_FINDINGS_MAX: usize = 10;

/// Rules for which syncs count, and the expected result.
struct Case {
    name: &'static str,
    rules: DurabilityRules,
    /// Whether at least one power cut must lose data. If `false`, no power cut may lose data.
    loses: bool,
}

/// Returns the cases to replay. Those that must lose data prove that the test can detect missing syncs.
fn cases() -> [Case; 3] {
    let case = |name, without_our_fsync, ranges_count| Case {
        name,
        rules: DurabilityRules {
            ranges_count,
            without_our_fsync,
        },
        loses: without_our_fsync,
    };
    [
        case("all syncs", false, false),
        case("without our fsync", true, false),
        case(
            "without our fsync, but sync_file_range makes bytes durable",
            true,
            true,
        ),
    ]
}

/// Runs the power cuts for all cases, and returns whether each had the expected result.
pub(super) async fn run(args: &ReplayArgs) -> Result<bool, Failure> {
    let folder = args.folder.canonicalize()?;
    let node = folder.join("node").display().to_string();
    let said = folder.join("said").display().to_string();
    let events = read(BufReader::new(File::open(&args.trace)?), &node, &said)?;

    let mut all = AcknowledgedState::default();
    let mut acknowledgements = 0;
    for event in &events {
        if let Call::Said(said) = &event.call {
            acknowledgements += usize::from(all.record_line(said)?);
        }
    }
    let is_sync = |event: &&Event| matches!(event.call, Call::Sync { .. });
    println!(
        "{} calls, {} fsyncs, {acknowledgements} acknowledgements, {} keys, {} entries",
        events.len(),
        events.iter().filter(is_sync).count(),
        all.keys.len(),
        all.applied,
    );

    let reference = if args.server {
        ExpectedLogStates::of(&folder.join("node")).await?
    } else {
        ExpectedLogStates::new(workload::final_log(all.applied))
    };
    let recording = Recording {
        node,
        events,
        reference,
    };

    let mut is_well = true;
    for case in cases() {
        let mut findings = Findings::default();
        for round in 0..ROUNDS_MAX {
            let random = Random(args.seed + round);
            recording
                .check_power_cuts(&case, args, random, &mut findings)
                .await?;
            if !case.loses || findings.lost > 0 {
                break;
            }
        }
        findings.report(&case);
        is_well &= (findings.lost > 0) == case.loses;
    }
    Ok(is_well)
}

/// The recorded calls, and the expected final log and states.
struct Recording {
    /// Path of the data directory.
    node: String,
    events: Vec<Event>,
    reference: ExpectedLogStates,
}

impl Recording {
    /// Replays the recording under the rules of `case`, and checks a series of power cuts.
    async fn check_power_cuts(
        &self,
        case: &Case,
        args: &ReplayArgs,
        mut random: Random,
        findings: &mut Findings,
    ) -> Result<(), Failure> {
        let events = &self.events;
        let moments = pick_cut_points(events, args.cuts, &mut random);

        let mut disk = Disk::new(&self.node, case.rules);
        let mut acknowledged = AcknowledgedState::default();
        let mut played = 0;
        for (line, cuts) in moments {
            while let Some(event) = events.get(played).filter(|event| event.end <= line) {
                disk.replay_call(event)?;
                if let Call::Said(said) = &event.call {
                    acknowledged.record_line(said)?;
                }
                played += 1;
            }

            let in_progress: Vec<&Event> = events[played..]
                .iter()
                .filter(|event| event.start <= line)
                .collect();
            for _ in 0..cuts {
                let target = tempfile::tempdir()?;
                let path = target.path().join("node");
                disk.simulate_power_cut(&path, &in_progress, &mut random)?;
                findings.record_result(line, check(&path, &acknowledged, &self.reference).await);
                if case.loses && findings.lost > 0 && !args.count {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

/// Picks the trace lines at which to cut the power, with the number of cuts for each.
///
/// Half of the cuts happen while the engine writes a lot of data, such as while a snapshot is installed or an
/// idle engine moves data. A quarter follow an acknowledgement, and the rest are anywhere.
fn pick_cut_points(events: &[Event], cuts: usize, random: &mut Random) -> BTreeMap<usize, usize> {
    let is_said = |event: &&Event| matches!(event.call, Call::Said(_));
    let told: Vec<usize> = events
        .iter()
        .filter(is_said)
        .map(|event| event.end)
        .collect();
    let all: Vec<usize> = events
        .iter()
        .flat_map(|event| [event.start, event.end])
        .collect();
    let long_writes = lines_within_long_writes(events);

    let mut moments = BTreeMap::new();
    for number in 0..cuts {
        let lines = match number % 4 {
            0 => &told,
            2 => &all,
            _ if long_writes.is_empty() => &all,
            _ => &long_writes,
        };
        if let Some(line) = lines.get(random.below(lines.len())) {
            *moments.entry(*line).or_default() += 1;
        }
    }

    // Also cut after each rename that replaces the database without an exchange.
    for event in events {
        if let Call::Rename { from, to } = &event.call
            && [from, to]
                .iter()
                .any(|path| path.ends_with("/db") || path.ends_with("/db.new"))
        {
            *moments.entry(event.end).or_default() += CUTS_AFTER_RENAME;
        }
    }
    moments
}

/// Returns the trace lines at which more than [`LONG_WRITE_BYTES`] were written to the database since the last
/// acknowledgement.
fn lines_within_long_writes(events: &[Event]) -> Vec<usize> {
    let (mut bytes, mut lines) = (0, Vec::new());
    for event in events {
        match &event.call {
            Call::Write { path, data, .. } if path.ends_with("/db/db") => bytes += data.len(),
            Call::Said(_) => bytes = 0,
            _ => {}
        }
        if bytes > LONG_WRITE_BYTES {
            lines.push(event.end);
        }
    }
    lines
}

#[derive(Default)]
struct Findings {
    cuts: usize,
    lost: usize,
    shown: Vec<String>,
}

impl Findings {
    fn record_result(&mut self, line: usize, checked: Result<(), String>) {
        self.cuts += 1;
        if let Err(what) = checked {
            self.lost += 1;
            if self.shown.len() < PRINTED_FINDINGS_MAX {
                self.shown
                    .push(format!("power cut after line {}: {what}", line + 1));
            }
        }
    }

    fn report(&self, case: &Case) {
        println!(
            "== {}: {} power cuts, {} with a loss{}",
            case.name,
            self.cuts,
            self.lost,
            if case.loses {
                " (at least one expected)"
            } else {
                ""
            }
        );
        if !case.loses {
            for finding in &self.shown {
                println!("{finding}");
            }
        }
    }
}
