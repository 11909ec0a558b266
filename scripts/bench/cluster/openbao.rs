//! Compares a Keswick cluster with an OpenBao cluster, measuring them alternately.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;

use super::creates::{CreateRequestBuilder, StopCondition, create, kes_create_requests};
use super::gaps::{STEADY_LOAD_DURATION, longest_gap, until_resumed, writer};
use super::nodes::{COUNT, Nodes};
use super::openbao_nodes::OpenBao;
use super::transit;
use crate::client::Target;
use crate::operation::{EncodedRequest, Operation, OperationPayloads};
use crate::process::Server;
use crate::report::median;
use crate::round::RequestSlots;
use crate::shape::Shape;
use crate::{Failure, ProgramPaths};

const SHAPE: Shape = Shape::Http1 { connections: 16 };
const MANY: usize = 64;

/// Compares three nodes with three of OpenBao: keys created per second, CPU time, and the gap in writes when the leader
/// is killed.
#[derive(Parser)]
pub(crate) struct Args {
    /// The program of OpenBao.
    #[arg(long, env = "KES_TEST_OPENBAO")]
    openbao: PathBuf,
    /// Length of a round.
    #[arg(long, default_value = "3", value_parser = crate::parse_seconds)]
    seconds: Duration,
    /// Rounds of each; the figures are medians.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// How often each leader is killed.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=200))]
    failovers: u32,
}

/// One of the two clusters.
enum Cluster {
    Ours(Nodes),
    OpenBao(OpenBao),
}

/// Requests that decrypt a data key, one per API. Each is sent on 16 connections.
struct DecryptRequests {
    /// Request for the KES API. For OpenBao, which lacks that API, this is the transit request.
    kes: Arc<EncodedRequest>,
    transit: Arc<EncodedRequest>,
}

/// Measurements of one cluster.
#[derive(Default)]
struct ClusterMeasurements {
    one_client: Vec<f64>,
    many_clients: Vec<f64>,
    creation_cpu: Vec<f64>,
    decryption_cpu: Vec<f64>,
    transit_cpu: Vec<f64>,
    gaps: Vec<f64>,
}

pub(crate) async fn measure(args: &Args, programs: &ProgramPaths) -> Result<(), Failure> {
    let directory = tempfile::tempdir()?;
    let ours = Nodes::start(directory.path(), &programs.kes, |_| {
        "transit:\n  enabled: true\n".to_owned()
    })
    .await?;
    let theirs = OpenBao::start(directory.path(), &args.openbao).await?;
    let mut clusters = [Cluster::Ours(ours), Cluster::OpenBao(theirs)];
    let loads = [
        clusters[0].decryptions().await?,
        clusters[1].decryptions().await?,
    ];
    let mut figures = [
        ClusterMeasurements::default(),
        ClusterMeasurements::default(),
    ];
    for number in 0..args.rounds.max(args.failovers) {
        for turn in 0..2 {
            let which = (number as usize + turn) % 2;
            let (cluster, figures) = (&mut clusters[which], &mut figures[which]);
            if number < args.rounds {
                figures
                    .measure(cluster, &loads[which], args.seconds)
                    .await?;
            }
            if number < args.failovers {
                figures.gaps.push(cluster.measure_failover_gap().await?);
            }
        }
    }
    print(&figures);
    Ok(())
}

/// Selects one series of measurements.
type MeasurementSelector = fn(&ClusterMeasurements) -> &Vec<f64>;

fn print(figures: &[ClusterMeasurements; 2]) {
    println!("\n| | Keswick | OpenBao | ratio |\n|---|--:|--:|--:|");
    let rows: [(&str, MeasurementSelector); 6] = [
        ("keys created per second, 1 client", |figures| {
            &figures.one_client
        }),
        ("keys created per second, 64 clients", |figures| {
            &figures.many_clients
        }),
        ("CPU of all nodes per creation, 64 clients, µs", |figures| {
            &figures.creation_cpu
        }),
        ("CPU per decryption by the KES API, µs", |figures| {
            &figures.decryption_cpu
        }),
        ("the same by Vault transit, µs", |figures| {
            &figures.transit_cpu
        }),
        ("gap in writes, leader killed (-9), ms", |figures| {
            &figures.gaps
        }),
    ];
    for (what, figure) in rows {
        let [ours, theirs] = [0, 1].map(|which| median(figure(&figures[which]).clone()));
        println!(
            "| {what} | {ours:.0} | {theirs:.0} | {:.2} |",
            ours / theirs
        );
    }
}

impl ClusterMeasurements {
    async fn measure(
        &mut self,
        cluster: &Cluster,
        decryptions: &DecryptRequests,
        length: Duration,
    ) -> Result<(), Failure> {
        let leader = cluster.leader().await?;
        let (target, creation) = (&cluster.targets()[leader], cluster.create_requests());
        let one = create(
            target,
            1,
            StopCondition::Time(Instant::now() + length),
            &creation,
        );
        self.one_client.push(one.await?.rate);
        let before = cluster.cpu()?;
        let many = create(
            target,
            MANY,
            StopCondition::Time(Instant::now() + length),
            &creation,
        );
        let many = many.await?;
        let spent = cluster.cpu()? - before;
        self.creation_cpu.push(spent as f64 / many.count as f64);
        self.many_clients.push(many.rate);
        let server = cluster.server(leader)?;
        let mut lanes = RequestSlots::open(SHAPE, server).await?;
        for (load, figures) in [
            (&decryptions.kes, &mut self.decryption_cpu),
            (&decryptions.transit, &mut self.transit_cpu),
        ] {
            let round = lanes.run(load, server.pid(), length).await?;
            figures.push(round.cpu_microseconds);
        }
        Ok(())
    }
}

impl Cluster {
    fn targets(&self) -> &[Target] {
        match self {
            Self::Ours(nodes) => &nodes.targets,
            Self::OpenBao(nodes) => &nodes.targets,
        }
    }

    fn create_requests(&self) -> CreateRequestBuilder {
        match self {
            Self::Ours(_) => kes_create_requests(),
            Self::OpenBao(nodes) => nodes.create_requests(),
        }
    }

    async fn decryptions(&self) -> Result<DecryptRequests, Failure> {
        match self {
            Self::Ours(nodes) => {
                let leader = nodes.until_healthy().await?;
                let mut connection = nodes.targets[leader].connect_http1().await?;
                let requests = OperationPayloads::prepare(&mut connection).await?;
                Ok(DecryptRequests {
                    kes: requests.encoded_request(Operation::Decrypt)?,
                    transit: transit::decrypt_request(&mut connection, nodes.admin_key.expose())
                        .await?,
                })
            }
            Self::OpenBao(nodes) => {
                let transit = nodes.decrypt_request().await?;
                let kes = Arc::clone(&transit);
                Ok(DecryptRequests { kes, transit })
            }
        }
    }

    async fn leader(&self) -> Result<usize, Failure> {
        match self {
            Self::Ours(nodes) => nodes.until_healthy().await,
            Self::OpenBao(nodes) => nodes.leader().await,
        }
    }

    fn server(&self, index: usize) -> Result<&Server, Failure> {
        match self {
            Self::Ours(nodes) => nodes.server(index),
            Self::OpenBao(nodes) => nodes.server(index),
        }
    }

    /// Returns the total CPU time of all nodes, in µs.
    fn cpu(&self) -> Result<u64, Failure> {
        let times = (0..COUNT).map(|index| self.server(index)?.pid().cpu_microseconds());
        times.sum()
    }

    /// Kills the leader and returns how long no key could be created, in milliseconds.
    async fn measure_failover_gap(&mut self) -> Result<f64, Failure> {
        let leader = self.leader().await?;
        let others = (0..COUNT).filter(|index| *index != leader);
        let others = others.map(|index| self.targets()[index].clone()).collect();
        let stop = Arc::new(AtomicBool::new(false));
        let (told, mut writes) = tokio::sync::mpsc::unbounded_channel();
        let writer = tokio::spawn(writer(
            others,
            told,
            Arc::clone(&stop),
            self.create_requests(),
        ));
        tokio::time::sleep(STEADY_LOAD_DURATION).await;
        match self {
            Self::Ours(nodes) => nodes.take(leader)?.kill(),
            Self::OpenBao(nodes) => nodes.kill(leader),
        }
        let seen = until_resumed(&mut writes, Instant::now()).await?;
        stop.store(true, Ordering::Relaxed);
        writer.await?;
        match self {
            Self::Ours(nodes) => nodes.restart(leader).await.map(drop)?,
            Self::OpenBao(nodes) => nodes.restart(leader).await?,
        }
        Ok(longest_gap(&seen))
    }
}
