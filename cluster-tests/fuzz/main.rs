//! Runs each fuzz target briefly, without coverage guidance: on its seeds, on the inputs of past
//! failures in `failures/`, and on the same random mutations in every run.

mod targets;

use std::path::Path;

use fastrand::Rng;
use libtest_mimic::{Arguments, Failed, Trial};

use self::targets::{TARGETS, Target};

const RANDOM_SEED: u64 = 1;
const MUTATED_INPUTS: usize = 1000;

fn main() {
    let trials = TARGETS
        .iter()
        .map(|target| Trial::test(target.name, || run(target)));
    libtest_mimic::run(&Arguments::from_args(), trials.collect()).exit();
}

fn run(target: &Target) -> Result<(), Failed> {
    let check = |input: &[u8]| {
        std::panic::catch_unwind(|| (target.check)(input))
            .map_err(|_| format!("panic with the input b\"{}\"", input.escape_ascii()))
    };

    // The mutations of an invalid seed would only reach the first checks of a parser.
    let seeds = (target.seeds)();
    for seed in &seeds {
        if !check(seed)? {
            return Err(format!("invalid seed b\"{}\"", seed.escape_ascii()).into());
        }
    }

    let failures = Path::new("cluster-tests/fuzz/failures").join(target.name);
    if failures.exists() {
        for file in failures.read_dir()? {
            check(&std::fs::read(file?.path())?)?;
        }
    }

    let mut random = Rng::with_seed(RANDOM_SEED);
    for _ in 0..MUTATED_INPUTS {
        let mut input = random.choice(&seeds).ok_or("no seeds")?.clone();
        for _ in 0..random.usize(1..=3) {
            mutate(&mut input, &mut random);
        }
        check(&input)?;
    }
    Ok(())
}

/// Removes, repeats or overwrites a few bytes, or truncates the input.
fn mutate(input: &mut Vec<u8>, random: &mut Rng) {
    let start = random.usize(..=input.len());
    let range = start..input.len().min(start + random.usize(1..=4));

    match random.u8(..8) {
        0 => input.truncate(start),
        1 => drop(input.drain(range)),
        2 => *input = [&input[..range.end], &input[start..]].concat(),
        3 => input[range].fill(u8::MAX),
        4 => random.fill(&mut input[range]),
        _ => input[range]
            .iter_mut()
            .for_each(|byte| *byte ^= random.u8(..4)),
    }
}
