//! Compares a Keswick cluster with an OpenBao cluster, measuring them alternately.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;

use super::comparison::{self, ClusterResults, Figure};
use super::creates::{CreateRequestBuilder, StopCondition, create, kes_create_requests};
use super::floor;
use super::gaps::{STEADY_LOAD_DURATION, longest_gap, until_resumed, writer};
use super::nodes::{COUNT, Nodes};
use super::openbao_nodes::OpenBao;
use super::transit;
use crate::client::Target;
use crate::operation::{EncodedRequest, Operation, OperationPayloads};
use crate::process::Pid;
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
    /// Also measure this server program, for instance an earlier release.
    #[arg(long, value_name = "PROGRAM")]
    against: Option<PathBuf>,
    /// Draw the main figures of Keswick and OpenBao into this SVG file.
    #[arg(long, value_name = "FILE")]
    chart: Option<PathBuf>,
}

/// One of the compared clusters.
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

pub(crate) async fn measure(args: &Args, programs: &ProgramPaths) -> Result<(), Failure> {
    let (directory, other_directory) = (tempfile::tempdir()?, tempfile::tempdir()?);
    floor::measure(directory.path())?;
    let transit = |_| "transit:\n  enabled: true\n".to_owned();
    let ours = Nodes::start(directory.path(), &programs.kes, transit).await?;
    let theirs = OpenBao::start(directory.path(), &args.openbao)?;
    let mut clusters = vec![
        ("Keswick", Cluster::Ours(ours)),
        ("OpenBao", Cluster::OpenBao(theirs)),
    ];
    if let Some(program) = &args.against {
        let other = Nodes::start(other_directory.path(), program, transit).await?;
        clusters.push(("other build", Cluster::Ours(other)));
    }
    let (mut loads, mut results) = (Vec::new(), Vec::new());
    for (name, cluster) in &clusters {
        loads.push(cluster.decryptions().await?);
        results.push(ClusterResults::new(name));
    }
    for number in 0..args.rounds.max(args.failovers) {
        for turn in 0..clusters.len() {
            let which = (number as usize + turn) % clusters.len();
            let (cluster, results) = (&mut clusters[which].1, &mut results[which]);
            if number < args.rounds {
                cluster.measure_creates(args.seconds, results).await?;
                cluster
                    .measure_decryptions(&loads[which], args.seconds, results)
                    .await?;
            }
            if number < args.failovers {
                results.record(Figure::Pause, cluster.measure_failover_gap().await?);
            }
        }
    }
    comparison::print_table(&results);
    if let Some(path) = &args.chart {
        std::fs::write(path, comparison::chart(&results[..2]))?;
    }
    Ok(())
}

impl Cluster {
    async fn measure_creates(
        &self,
        length: Duration,
        results: &mut ClusterResults,
    ) -> Result<(), Failure> {
        let (leader, requests) = (self.leader().await?, self.create_requests());
        let run = |node: usize, clients| {
            let until = StopCondition::Time(Instant::now() + length);
            create(&self.targets()[node], clients, until, &requests)
        };
        results.record(Figure::OneClient, run(leader, 1).await?.rate);
        let before = self.cpu()?;
        let many = run(leader, MANY).await?;
        let spent = self.cpu()? - before;
        results.record(Figure::CreateCpu, spent as f64 / many.count as f64);
        results.record(Figure::ManyClients, many.rate);
        let follower = (leader + 1) % COUNT;
        results.record(Figure::OneClientAtFollower, run(follower, 1).await?.rate);
        results.record(
            Figure::ManyClientsAtFollower,
            run(follower, MANY).await?.rate,
        );
        Ok(())
    }

    async fn measure_decryptions(
        &self,
        requests: &DecryptRequests,
        length: Duration,
        results: &mut ClusterResults,
    ) -> Result<(), Failure> {
        let leader = self.leader().await?;
        let mut slots = RequestSlots::open(SHAPE, &self.targets()[leader]).await?;
        for (request, figure) in [
            (&requests.kes, Figure::DecryptCpu),
            (&requests.transit, Figure::TransitCpu),
        ] {
            let round = slots.run(request, self.pid(leader)?, length).await?;
            results.record(figure, round.cpu_microseconds);
        }
        Ok(())
    }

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
            Self::OpenBao(nodes) => Ok(nodes.leader()),
        }
    }

    fn pid(&self, index: usize) -> Result<Pid, Failure> {
        match self {
            Self::Ours(nodes) => Ok(nodes.server(index)?.pid()),
            Self::OpenBao(nodes) => Ok(Pid(nodes.servers[index]
                .process_id()
                .ok_or("a node of OpenBao is down")?)),
        }
    }

    /// Returns the total CPU time of all nodes, in µs.
    fn cpu(&self) -> Result<u64, Failure> {
        let times = (0..COUNT).map(|index| self.pid(index)?.cpu_microseconds());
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
            Self::OpenBao(nodes) => nodes.servers[leader].kill(),
        }
        let seen = until_resumed(&mut writes, Instant::now()).await?;
        stop.store(true, Ordering::Relaxed);
        writer.await?;
        match self {
            Self::Ours(nodes) => nodes.restart(leader).await.map(drop)?,
            Self::OpenBao(nodes) => nodes.restart(leader),
        }
        Ok(longest_gap(&seen))
    }
}
