//! Compares a Keswick cluster with an OpenBao cluster, measuring them alternately.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum as _};
use serde_json::json;

use super::comparison::{self, ClusterResults, Figure};
use super::creates::{CreateRequestBuilder, StopCondition, create, kes_create_requests, new_name};
use super::floor;
use super::gaps::{STEADY_LOAD_DURATION, longest_gap, until_resumed, writer};
use super::nodes::{COUNT, Nodes};
use super::openbao_nodes::OpenBao;
use super::transit;
use crate::client::Target;
use crate::operation::{EncodedRequest, Operation, OperationPayloads};
use crate::process::Pid;
use crate::round::{RequestSlots, Round};
use crate::servers::durable_audit;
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
    /// Measure only these figures, for instance to profile them, or because the other program cannot sign.
    #[arg(long, value_delimiter = ',', conflicts_with = "chart")]
    only: Vec<Figure>,
}

/// One of the compared clusters.
enum Cluster {
    Ours(Nodes),
    OpenBao(OpenBao),
}

/// A measured program.
struct Contender {
    cluster: Cluster,
    /// A second cluster, which has an audit log. `None` for OpenBao.
    audited: Option<Cluster>,
    /// A decryption by the KES API. `None` for OpenBao.
    kes_decryption: Option<Arc<EncodedRequest>>,
}

pub(crate) async fn measure(args: &Args, programs: &ProgramPaths) -> Result<(), Failure> {
    let directory = tempfile::tempdir()?;
    floor::measure(directory.path())?;

    let theirs = Cluster::OpenBao(OpenBao::start(directory.path(), &args.openbao)?);
    let mut contenders = vec![
        Contender::start(&directory.path().join("ours"), &programs.kes).await?,
        Contender {
            cluster: theirs,
            audited: None,
            kes_decryption: None,
        },
    ];
    if let Some(program) = &args.against {
        contenders.push(Contender::start(&directory.path().join("other"), program).await?);
    }

    let mut results = Vec::from(["Keswick", "OpenBao", "other build"].map(ClusterResults::new));
    results.truncate(contenders.len());
    let figures = if args.only.is_empty() {
        Figure::value_variants()
    } else {
        &args.only
    };

    for number in 0..args.rounds.max(args.failovers) {
        let is_due = |figure: &&Figure| {
            number
                < if **figure == Figure::Pause {
                    args.failovers
                } else {
                    args.rounds
                }
        };
        for &figure in figures.iter().filter(is_due) {
            for turn in 0..contenders.len() {
                let which = (number as usize + turn) % contenders.len();
                if let Some(value) = contenders[which].measure(figure, args.seconds).await? {
                    results[which].record(figure, value);
                }
            }
        }
    }

    comparison::print_table(&results);
    if let Some(path) = &args.chart {
        std::fs::write(path, comparison::chart(&results[..2]))?;
    }
    Ok(())
}

impl Contender {
    async fn start(directory: &Path, program: &Path) -> Result<Self, Failure> {
        const TRANSIT: &str = "transit:\n  enabled: true\n";
        let audited = directory.join("audited");
        std::fs::create_dir_all(&audited)?;
        let with_audit = |node| durable_audit(&audited.join(format!("{node}.jsonl"))) + TRANSIT;
        let audited = Nodes::start(&audited, program, with_audit).await?;
        let nodes = Nodes::start(directory, program, |_| TRANSIT.to_owned()).await?;
        OperationPayloads::prepare(&mut audited.targets[0].connect_http1().await?).await?;
        let requests =
            OperationPayloads::prepare(&mut nodes.targets[0].connect_http1().await?).await?;
        Ok(Self {
            cluster: Cluster::Ours(nodes),
            audited: Some(Cluster::Ours(audited)),
            kes_decryption: Some(requests.encoded_request(Operation::Decrypt)?),
        })
    }

    /// Measures one round of `figure`. Returns `None` if the figure doesn't apply to this program.
    async fn measure(&mut self, figure: Figure, length: Duration) -> Result<Option<f64>, Failure> {
        let cluster = &self.cluster;
        let (leader, requests) = (cluster.leader().await?, cluster.create_requests());
        let creates = |node: usize, clients| {
            create(
                &cluster.targets()[node % COUNT],
                clients,
                StopCondition::Time(Instant::now() + length),
                &requests,
            )
        };
        Ok(Some(match (figure, &self.audited, &self.kes_decryption) {
            (Figure::OneClient, ..) => creates(leader, 1).await?.rate,
            (Figure::ManyClients, ..) => creates(leader, MANY).await?.rate,
            (Figure::OneClientAtFollower, ..) => creates(leader + 1, 1).await?.rate,
            (Figure::ManyClientsAtFollower, ..) => creates(leader + 1, MANY).await?.rate,
            (Figure::CreateCpu, ..) => {
                let (before, created) = (cluster.cpu()?, creates(leader, MANY).await?.count);
                (cluster.cpu()? - before) as f64 / created as f64
            }
            (Figure::DecryptCpu, _, Some(request)) => {
                cluster.round(request, length).await?.cpu_microseconds
            }
            (Figure::AuditedCpu, Some(audited), _) => {
                audited
                    .transit_round(Figure::TransitCpu, length)
                    .await?
                    .cpu_microseconds
            }
            (Figure::DecryptCpu | Figure::AuditedCpu, ..) => return Ok(None),
            (Figure::Latency, ..) => {
                cluster
                    .transit_round(Figure::TransitCpu, length)
                    .await?
                    .p99_milliseconds
                    * 1e3
            }
            (Figure::LatencyBesideRsa, ..) => {
                cluster
                    .round_beside_rsa_generation(length)
                    .await?
                    .p99_milliseconds
                    * 1e3
            }
            (Figure::Pause, ..) => self.cluster.measure_failover_gap().await?,
            _ => {
                cluster
                    .transit_round(figure, length)
                    .await?
                    .cpu_microseconds
            }
        }))
    }
}

impl Cluster {
    /// Sends `request` to the leader for `length`.
    async fn round(
        &self,
        request: &Arc<EncodedRequest>,
        length: Duration,
    ) -> Result<Round, Failure> {
        let leader = self.leader().await?;
        let mut slots = RequestSlots::open(SHAPE, &self.targets()[leader]).await?;
        slots.run(request, self.pid(leader)?, length).await
    }

    async fn transit_round(&self, figure: Figure, length: Duration) -> Result<Round, Failure> {
        let mut connection = self.targets()[self.leader().await?].connect_http1().await?;
        let request = transit::measured_request(&mut connection, self.token(), figure).await?;
        self.round(&request.ok_or("this figure has no request")?, length)
            .await
    }

    /// Measures decryptions while another client creates one RSA-4096 key after the other.
    async fn round_beside_rsa_generation(&self, length: Duration) -> Result<Round, Failure> {
        let mut connection = self.targets()[self.leader().await?].connect_http1().await?;
        let is_over = AtomicBool::new(false);
        let generate = async {
            while !is_over.load(Ordering::Relaxed) {
                let path = format!("keys/{}", new_name());
                connection
                    .send(&transit::put(
                        self.token(),
                        &path,
                        &json!({ "type": "rsa-4096" }),
                    ))
                    .await?;
            }
            Ok(())
        };
        let decrypt = async {
            let round = self.transit_round(Figure::TransitCpu, length).await;
            is_over.store(true, Ordering::Relaxed);
            round
        };
        Ok(tokio::try_join!(generate, decrypt)?.1)
    }

    fn token(&self) -> &str {
        match self {
            Self::Ours(nodes) => nodes.admin_key.expose(),
            Self::OpenBao(nodes) => &nodes.servers[0].token,
        }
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
        (0..COUNT)
            .map(|index| self.pid(index)?.cpu_microseconds())
            .sum()
    }

    /// Kills the leader and returns how long no key could be created, in milliseconds.
    async fn measure_failover_gap(&mut self) -> Result<f64, Failure> {
        let leader = self.leader().await?;
        let others = (0..COUNT)
            .filter(|index| *index != leader)
            .map(|index| self.targets()[index].clone())
            .collect();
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
