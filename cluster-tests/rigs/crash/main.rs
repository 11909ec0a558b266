//! Power-cut test for the storage layer. Run it with `cluster-tests/rigs/crash/power-cut.sh`.
//!
//! The real storage writes while strace records every call that changes a file. The replay then builds the directories
//! that power cuts at many moments would have left, opens each with the real storage, and checks that everything
//! acknowledged by then is still there.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "the console is where the results go"
)]

mod check;
mod disk;
mod replay;
mod trace;
mod workload;

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Any error. It is printed and ends the program, so its type doesn't matter.
type Failure = Box<dyn Error + Send + Sync>;

#[derive(Parser)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Writes into the data directory FOLDER/node, to be recorded; says what is acknowledged in the
    /// file FOLDER/said.
    Write {
        folder: PathBuf,
        /// Entries of the log.
        #[arg(long, default_value_t = 1400)]
        entries: u64,
    },
    /// Cuts the power at many moments of a recording of FOLDER.
    Replay(ReplayArgs),
}

#[derive(Parser)]
struct ReplayArgs {
    /// Where it was recorded.
    folder: PathBuf,
    /// What strace wrote.
    trace: PathBuf,
    /// Power cuts.
    #[arg(long, default_value_t = 600)]
    cuts: usize,
    /// Decides where and how the power is cut: the same recording and seed give the same directories.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Count all losses that are expected without a sync, instead of ending at the first one.
    #[arg(long)]
    count: bool,
    /// The recording is of `kes server`: what it must have kept is told by the log of FOLDER/node.
    #[arg(long)]
    server: bool,
}

/// `SplitMix64` generator, which gives the same numbers for a seed on every platform.
struct Random(u64);

impl Random {
    /// Returns a number below `end`.
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^= mixed >> 31;
        // The remainder is below `end`, so the conversion can't fail.
        usize::try_from(mixed % end.max(1) as u64).unwrap_or(0)
    }
}

fn main() -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let done = runtime.map_err(Failure::from).and_then(|runtime| {
        runtime.block_on(async {
            match Args::parse().command {
                Command::Write { folder, entries } => {
                    workload::run(&folder, entries).await.map(|()| true)
                }
                Command::Replay(args) => replay::run(&args).await,
            }
        })
    });
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("Error: {error}");
            ExitCode::FAILURE
        }
    }
}
