//! Benchmarks the server's CPU time per request against a bare actix-web handler.
//!
//! The program starts both servers, puts the same load on them alternately, and compares the medians. It measures CPU
//! time rather than throughput, because the load comes from the same machine, so throughput would mostly reflect the
//! machine's speed. `bench-load cluster` measures a three-node cluster. Run both with `scripts/bench/run.sh`.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "the console is where the results go"
)]

mod audit_log;
mod client;
mod cluster;
mod operation;
mod process;
mod report;
mod round;
mod servers;
mod shape;
mod sink;
mod snapshot;

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};

use client::Credentials;
use operation::{Operation, OperationPayloads};
use report::Row;
use round::{RequestSlots, Round};
use servers::{Baseline, Servers, Settings};
use shape::Shape;
use sink::Sink;

/// Any error. It is printed and ends the benchmark, so its type doesn't matter.
type Failure = Box<dyn Error + Send + Sync>;

/// Maximum CPU time of the server, relative to the bare handler.
const RATIO_MAX: f64 = 1.25;

/// Maximum CPU time with audit log and traces, relative to the server without them.
const AUDIT_AND_TRACES_RATIO_MAX: f64 = 1.15;

/// Maximum CPU time of the server, relative to another build. On a busy machine, measurement noise can exceed this
/// margin.
const BUILDS_RATIO_MAX: f64 = 1.03;

/// Name of the key that all requests use.
const KEY_NAME: &str = "bench-key";

#[derive(Parser)]
#[command(
    about = "Compares the CPU time per request of `kes server` with that of a bare handler",
    args_conflicts_with_subcommands = true
)]
struct Args {
    #[command(subcommand)]
    other: Option<OtherBenchmark>,
    /// The server program. By default the one beside the directory of this program.
    #[arg(long, global = true)]
    kes: Option<PathBuf>,
    /// The bare server. By default `bench-bare` beside this program.
    #[arg(long)]
    bare: Option<PathBuf>,
    /// Rounds for each server, load shape and operation.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Length of a round.
    #[arg(long, default_value = "3", value_parser = parse_seconds)]
    seconds: Duration,
    /// All four operations, not just decrypt and generate.
    #[arg(long)]
    all: bool,
    /// Load shapes: `h1:CONNECTIONS` and `h2:CONNECTIONSxSTREAMS`, with STREAMS on each connection.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "h1:16,h1:64,h1:256,h2:1x16,h2:4x16"
    )]
    shapes: Vec<Shape>,
    /// Let the server write audit records: the durable log, in required mode, and the console. Off by
    /// default: the bare server has none.
    #[arg(long)]
    audit: bool,
    /// Let the server send traces of one request in a hundred.
    #[arg(long)]
    traces: bool,
    /// Compare with the same server without audit log and traces, instead of the bare handler.
    #[arg(long)]
    plain: bool,
    /// Compare with this server program, another build for instance, instead of the bare handler.
    #[arg(long, value_name = "PROGRAM", conflicts_with = "plain")]
    against: Option<PathBuf>,
    /// Fail if a ratio is above the limit: 1.25, with `--plain` 1.15, with `--against` 1.03.
    #[arg(long)]
    check: bool,
}

/// What else there is to measure.
#[derive(Subcommand)]
enum OtherBenchmark {
    AuditLog(audit_log::Args),
    Cluster(cluster::Args),
    Openbao(cluster::openbao::Args),
    Soak(cluster::soak::Args),
    Snapshot(snapshot::Args),
}

/// Paths of the measured programs.
struct ProgramPaths {
    kes: PathBuf,
    bare: PathBuf,
}

fn main() -> ExitCode {
    match run(&Args::parse()) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("bench-load: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<ExitCode, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    runtime.block_on(measure(args))
}

async fn measure(args: &Args) -> Result<ExitCode, Failure> {
    match &args.other {
        Some(OtherBenchmark::AuditLog(log)) => {
            audit_log::run(log).await?;
            return Ok(ExitCode::SUCCESS);
        }
        Some(OtherBenchmark::Cluster(cluster)) => {
            cluster::measure(cluster, &args.programs()?).await?;
            return Ok(ExitCode::SUCCESS);
        }
        Some(OtherBenchmark::Openbao(openbao)) => {
            cluster::openbao::measure(openbao, &args.programs()?).await?;
            return Ok(ExitCode::SUCCESS);
        }
        Some(OtherBenchmark::Soak(soak)) => {
            cluster::soak::measure(soak, &args.programs()?).await?;
            return Ok(ExitCode::SUCCESS);
        }
        Some(OtherBenchmark::Snapshot(settings)) => {
            snapshot::run(settings)?;
            return Ok(ExitCode::SUCCESS);
        }
        None => {}
    }

    let directory = tempfile::tempdir()?;
    let programs = args.programs()?;
    let credentials = Credentials::generate()?;
    let sink = if args.traces {
        Some(Sink::start(servers::free_address()).await?)
    } else {
        None
    };
    let settings = Settings {
        directory: directory.path(),
        kes: &programs.kes,
        against: match &args.against {
            Some(program) => Baseline::Build(program),
            None if args.plain => Baseline::Plain,
            None => Baseline::Bare(&programs.bare),
        },
        has_audit: args.audit,
        traces: sink.as_ref().map(|sink| sink.address),
    };

    let (servers, requests) = Servers::start(&settings, &credentials).await?;
    println!("{}", servers.describe()?);
    println!("\n{}", report::HEAD);

    let operations: &[Operation] = if args.all {
        &Operation::ALL
    } else {
        &Operation::DEFAULT
    };
    let mut worst: f64 = 0.0;
    for shape in &args.shapes {
        let rows = measure_shape(args, *shape, operations, &servers, &requests).await;
        for row in rows.map_err(|error| servers.with_server_output(&error))? {
            println!("{row}");
            worst = worst.max(row.ratio);
        }
    }

    println!("\n{}", servers.describe_end()?);
    if let Some(sink) = &sink {
        println!("Traces: {} KiB received.", sink.received() / 1024);
    }

    let limit = match settings.against {
        Baseline::Bare(_) => RATIO_MAX,
        Baseline::Plain => AUDIT_AND_TRACES_RATIO_MAX,
        Baseline::Build(_) => BUILDS_RATIO_MAX,
    };
    println!("Highest ratio: {worst:.3}, limit: {limit}.");
    let is_over = args.check && worst > limit;
    Ok(ExitCode::from(u8::from(is_over)))
}

/// Measures both servers alternately with one load shape, over connections that stay open.
async fn measure_shape(
    args: &Args,
    shape: Shape,
    operations: &[Operation],
    servers: &Servers,
    requests: &OperationPayloads,
) -> Result<Vec<Row>, Failure> {
    let mut lanes = [
        RequestSlots::open(shape, &servers.ours.target).await?,
        RequestSlots::open(shape, &servers.other.target).await?,
    ];
    let processes = [servers.ours.pid(), servers.other.pid()];

    let mut rows = Vec::with_capacity(operations.len());
    for operation in operations {
        let load = requests.encoded_request(*operation)?;
        let mut rounds: [Vec<Round>; 2] = [Vec::new(), Vec::new()];
        for number in 0..args.rounds {
            // Alternate the order, so that drift in the machine's speed favors neither server.
            let order = if number % 2 == 0 { [0, 1] } else { [1, 0] };
            for server in order {
                let round = lanes[server].run(&load, processes[server], args.seconds);
                rounds[server].push(round.await?);
            }
        }
        let [ours, other] = &rounds;
        rows.push(Row::new(shape, *operation, ours, other));
    }
    Ok(rows)
}

impl Args {
    fn programs(&self) -> Result<ProgramPaths, Failure> {
        let own = std::env::current_exe()?;
        let examples = own.parent().ok_or("this program is in no directory")?;
        let built = examples.parent().ok_or("this program is not in target")?;
        let kes = self.kes.clone().unwrap_or_else(|| built.join("kes"));
        let bare = self
            .bare
            .clone()
            .unwrap_or_else(|| examples.join("bench-bare"));
        Ok(ProgramPaths { kes, bare })
    }
}

fn parse_seconds(text: &str) -> Result<Duration, String> {
    let seconds: f64 = text.parse().map_err(|error| format!("{error}"))?;
    // For shorter rounds, the 10 ms resolution of the CPU clock is too coarse.
    if !(0.2..=600.0).contains(&seconds) {
        return Err("must be from 0.2 to 600".to_owned());
    }
    Ok(Duration::from_secs_f64(seconds))
}
