//! Soak test: runs a cluster at full load for a long time, and checks for resource growth and logged errors.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use tokio::task::JoinSet;

use super::creates::create_request;
use super::nodes::{COUNT, Nodes};
use crate::client::Target;
use crate::operation::{EncodedRequest, Operation, OperationPayloads, http1_request};
use crate::servers::{durable_audit, free_address, sampled_traces};
use crate::sink::Sink;
use crate::{Failure, ProgramPaths};

/// Interval between two samples of the processes.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Number of samples per progress line.
const SAMPLES_PER_LINE: usize = 6;

/// Number of periods that the run is divided into. The third and the last are compared.
///
/// The first two are warm-up: each thread that allocates gets its own arena, and the allocator doesn't return that
/// memory.
const PARTS: u32 = 5;

/// Index of the first period after the warm-up.
const FIRST_PART: u32 = 2;

/// Maximum relative growth of a node's mean memory use that passes the test.
const GROWTH_MAX: f64 = 0.05;

/// Full load on three nodes for long, with traces and the durable audit log: memory must stay flat within 5 %, descriptors must not grow, no
/// request may fail, no leader may change, and no node may log an error.
#[derive(Parser)]
pub(crate) struct Args {
    /// Minutes.
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u64).range(1..=1440))]
    minutes: u64,
    /// Clients of each node that use a key, without a pause.
    #[arg(long, default_value_t = 8)]
    users: usize,
    /// Clients of each node that create a key and delete it, without a pause.
    #[arg(long, default_value_t = 2)]
    changers: usize,
}

pub(crate) async fn measure(args: &Args, programs: &ProgramPaths) -> Result<(), Failure> {
    let directory = tempfile::tempdir()?;
    let sink = Sink::start(free_address()).await?;
    let sections = |index| {
        let audit = durable_audit(&directory.path().join(format!("audit{index}.jsonl")));
        audit + &sampled_traces(sink.address)
    };
    let nodes = Nodes::start(directory.path(), &programs.kes, sections).await?;
    let soaked = soak(&nodes, args).await;
    println!("Traces: {} KiB received.", sink.received() / 1024);
    soaked.map_err(|error| nodes.with_node_output(&error))
}

async fn soak(nodes: &Nodes, args: &Args) -> Result<(), Failure> {
    let length = Duration::from_secs(args.minutes * 60);
    let leader = nodes.until_healthy().await?;
    let requests =
        OperationPayloads::prepare(&mut nodes.targets[leader].connect_http1().await?).await?;
    let uses = [
        requests.encoded_request(Operation::Generate)?,
        requests.encoded_request(Operation::Decrypt)?,
    ];

    let progress = Arc::new(Progress::default());
    let mut clients = JoinSet::new();
    for target in &nodes.targets {
        for _ in 0..args.users {
            clients.spawn(use_key_repeatedly(
                target.clone(),
                uses.clone(),
                Arc::clone(&progress),
            ));
        }
        for _ in 0..args.changers {
            clients.spawn(create_and_delete_repeatedly(
                target.clone(),
                Arc::clone(&progress),
            ));
        }
    }

    let term = nodes.term().await?;
    let watched = sample_resources(nodes, length, &mut clients).await;
    progress.stop.store(true, Ordering::Relaxed);
    let looks = watched?;
    while let Some(ended) = clients.join_next().await {
        ended??;
    }

    println!(
        "{} uses and {} changes in {} s, none failed.",
        progress.uses.load(Ordering::Relaxed),
        progress.changes.load(Ordering::Relaxed),
        length.as_secs()
    );
    let elections = nodes.term().await? - term;
    println!("{elections} elections.");

    check_growth_and_errors(nodes, &looks, length)?;
    match elections {
        0 => Ok(()),
        _ => Err("a leader was replaced without a reason".into()),
    }
}

/// Operation counts of the clients, and the flag that stops them.
#[derive(Default)]
struct Progress {
    stop: AtomicBool,
    uses: AtomicU64,
    changes: AtomicU64,
}

impl Progress {
    fn is_running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }
}

async fn use_key_repeatedly(
    target: Target,
    uses: [Arc<EncodedRequest>; 2],
    progress: Arc<Progress>,
) -> Result<(), Failure> {
    let mut connection = target.connect_http1().await?;
    while progress.is_running() {
        for load in &uses {
            connection.send(load).await?;
        }
        progress.uses.fetch_add(2, Ordering::Relaxed);
    }
    Ok(())
}

async fn create_and_delete_repeatedly(
    target: Target,
    progress: Arc<Progress>,
) -> Result<(), Failure> {
    let mut connection = target.connect_http1().await?;
    while progress.is_running() {
        let (name, create) = create_request();
        connection.exchange(&create).await?.expect_ok()?;
        let delete = http1_request("DELETE", &format!("/v1/key/delete/{name}"), b"");
        connection.exchange(&delete).await?.expect_ok()?;
        progress.changes.fetch_add(2, Ordering::Relaxed);
    }
    Ok(())
}

/// A sample of the memory and open descriptors of each node.
struct ResourceSample {
    after: Duration,
    rss_kib: [u64; COUNT],
    descriptors: [usize; COUNT],
}

/// Samples the nodes periodically for `length`. Fails if a client exits early.
async fn sample_resources(
    nodes: &Nodes,
    length: Duration,
    clients: &mut JoinSet<Result<(), Failure>>,
) -> Result<Vec<ResourceSample>, Failure> {
    let began = Instant::now();
    let mut looks = Vec::new();
    while began.elapsed() < length {
        tokio::select! {
            Some(ended) = clients.join_next() => {
                ended??;
                return Err("a client ended early".into());
            }
            () = tokio::time::sleep(SAMPLE_INTERVAL) => {}
        }

        let mut look = ResourceSample {
            after: began.elapsed(),
            rss_kib: [0; COUNT],
            descriptors: [0; COUNT],
        };
        for index in 0..COUNT {
            let process = nodes.server(index)?.pid();
            look.rss_kib[index] = process.rss_kib()?;
            look.descriptors[index] = process.descriptors()?;
        }

        if looks.len() % SAMPLES_PER_LINE == 0 {
            let (seconds, memory) = (look.after.as_secs(), &look.rss_kib);
            eprintln!("after {seconds} s: RSS {memory:?} KiB");
        }
        looks.push(look);
    }
    Ok(looks)
}

fn check_growth_and_errors(
    nodes: &Nodes,
    looks: &[ResourceSample],
    length: Duration,
) -> Result<(), Failure> {
    let part = length / PARTS;
    let within = |number: u32| {
        let span = part * number..part * (number + 1) + SAMPLE_INTERVAL;
        looks.iter().filter(move |look| span.contains(&look.after))
    };

    let mut complaints = Vec::new();
    println!("\n| | RSS, KiB, third fifth | last fifth | growth | descriptors | at the end |");
    println!("|---|--:|--:|--:|--:|--:|");

    for index in 0..COUNT {
        let memory = |number| {
            let samples = within(number).map(|look| look.rss_kib[index] as f64);
            samples.sum::<f64>() / within(number).count() as f64
        };
        let descriptors = |number| within(number).map(|look| look.descriptors[index]).max();
        let (before, after) = (memory(FIRST_PART), memory(PARTS - 1));
        let (open_before, open_after) = (descriptors(FIRST_PART), descriptors(PARTS - 1));
        let growth = after / before - 1.0;
        println!(
            "| node{index} | {before:.0} | {after:.0} | {:.1} % | {} | {} |",
            growth * 100.0,
            open_before.unwrap_or_default(),
            open_after.unwrap_or_default(),
        );

        // Use `<=` instead of `>`, so that NaN, the mean of no samples, also fails.
        let is_flat = growth <= GROWTH_MAX;
        if !is_flat {
            complaints.push(format!("the memory of node{index} grows"));
        }
        if open_after > open_before {
            complaints.push(format!("node{index} opens more and more descriptors"));
        }
        if let Some(line) = nodes.first_error_line(index)? {
            complaints.push(format!("node{index} logged: {line}"));
        }
    }

    if complaints.is_empty() {
        Ok(())
    } else {
        Err(complaints.join("\n").into())
    }
}
