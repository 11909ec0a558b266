//! Benchmarks a three-node cluster on this machine, with fsync enabled.

mod comparison;
mod creates;
mod floor;
mod gaps;
mod login;
mod many;
mod nodes;
pub(crate) mod openbao;
mod openbao_nodes;
mod reads;
mod snapshot;
pub(crate) mod soak;
mod transit;

use std::time::Duration;

use clap::Parser;

use crate::{Failure, ProgramPaths};
use gaps::LeaderTermination;
use nodes::Nodes;

/// Measures a cluster of three nodes: creates, reads by leader and follower, the gap when the leader
/// dies or stops, and 100,000 keys.
#[derive(Parser)]
pub(crate) struct Args {
    /// Length of a round of creates or reads.
    #[arg(long, default_value = "3", value_parser = crate::parse_seconds)]
    seconds: Duration,
    /// Rounds of creates and of reads; the figures are medians.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// How often the leader is killed, stopped and frozen.
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u32).range(1..=200))]
    failovers: u32,
    /// How many keys are many.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    keys: u64,
}

pub(crate) async fn measure(args: &Args, programs: &ProgramPaths) -> Result<(), Failure> {
    let directory = tempfile::tempdir()?;
    let (sections, jwt) = login::prepare(directory.path())?;
    let mut nodes = Nodes::start(directory.path(), &programs.kes, |_| sections.clone()).await?;
    run(args, &mut nodes, &jwt)
        .await
        .map_err(|error| nodes.with_node_output(&error))
}

async fn run(args: &Args, nodes: &mut Nodes, jwt: &str) -> Result<(), Failure> {
    println!("\n| creates | per second | p50/p99 ms |\n|---|--:|--:|");
    creates::measure(nodes, args.rounds, args.seconds).await?;
    println!("\n| generate, 16 connections | CPU µs | req/s | p50/p99 ms |\n|---|--:|--:|--:|");
    reads::measure(nodes, args.rounds, args.seconds).await?;
    println!(
        "\n| transit decrypt, 16 connections | CPU µs | req/s | p50/p99 ms |\n|---|--:|--:|--:|"
    );
    login::measure(nodes, jwt, args.rounds, args.seconds).await?;
    println!("\n| gap in writes, ms | runs | median | worst | reads | failed reads |");
    println!("|---|--:|--:|--:|--:|--:|");
    for ending in [
        LeaderTermination::Killed,
        LeaderTermination::Stopped,
        LeaderTermination::Frozen,
    ] {
        gaps::measure(nodes, ending, args.failovers).await?;
    }
    println!();
    many::measure(nodes, args.keys).await?;
    snapshot::measure(nodes).await
}
