//! Measures how long writes are unavailable after the leader is lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::creates::{CreateRequestBuilder, kes_create_requests};
use super::nodes::{COUNT, Nodes};
use crate::Failure;
use crate::KEY_NAME;
use crate::client::Target;
use crate::operation::http1_request;
use crate::report::median;

/// How the leader is terminated.
#[derive(Clone, Copy)]
pub(super) enum LeaderTermination {
    /// `kill -9`.
    Killed,
    /// SIGTERM, which makes the leader transfer leadership.
    Stopped,
    /// SIGSTOP. The connections stay open, as when a machine loses power.
    Frozen,
}

/// Request timeout, after which a client tries another node.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the load runs before the leader is terminated, and after writes resume.
pub(super) const STEADY_LOAD_DURATION: Duration = Duration::from_millis(300);

/// Timeout for the remaining nodes to elect a leader.
const GAP_MAX: Duration = Duration::from_secs(20);

/// What the clients observed.
#[derive(Default)]
struct Observations {
    /// Times at which writes were acknowledged.
    writes: Vec<Instant>,
    reads: u64,
    failed_reads: u64,
}

pub(super) async fn measure(
    nodes: &mut Nodes,
    ending: LeaderTermination,
    runs: u32,
) -> Result<(), Failure> {
    let (mut gaps, mut reads, mut failed_reads) = (Vec::new(), 0, 0);
    for _ in 0..runs {
        let leader = nodes.until_healthy().await?;
        let seen = measure_leader_loss(nodes, leader, ending).await?;
        gaps.push(longest_gap(&seen.writes));
        reads += seen.reads;
        failed_reads += seen.failed_reads;
        nodes.restart(leader).await?;
    }
    let what = match ending {
        LeaderTermination::Killed => "leader killed (-9)",
        LeaderTermination::Stopped => "leader stopped (SIGTERM)",
        LeaderTermination::Frozen => "leader frozen (SIGSTOP)",
    };
    let worst = gaps.iter().copied().fold(0.0, f64::max);
    let median = median(gaps);
    println!("| {what} | {runs} | {median:.0} | {worst:.0} | {reads} | {failed_reads} |");
    Ok(())
}

/// Terminates the leader while clients write to and read from the other nodes.
async fn measure_leader_loss(
    nodes: &mut Nodes,
    leader: usize,
    ending: LeaderTermination,
) -> Result<Observations, Failure> {
    let others: Vec<Target> = (0..COUNT)
        .filter(|index| *index != leader)
        .map(|index| nodes.targets[index].clone())
        .collect();
    let stop = Arc::new(AtomicBool::new(false));
    let (told, mut writes) = tokio::sync::mpsc::unbounded_channel();
    let mut clients = JoinSet::new();
    for target in &others {
        clients.spawn(reader(target.clone(), Arc::clone(&stop)));
    }
    let writer = tokio::spawn(writer(
        others,
        told,
        Arc::clone(&stop),
        kes_create_requests(),
    ));
    tokio::time::sleep(STEADY_LOAD_DURATION).await;

    let server = nodes.take(leader)?;
    let ended = Instant::now();
    let stopping = match ending {
        // The process is killed at the end of this function.
        LeaderTermination::Frozen => {
            server.signal(Signal::STOP)?;
            None
        }
        LeaderTermination::Killed => {
            server.kill();
            None
        }
        LeaderTermination::Stopped => {
            server.signal(Signal::TERM)?;
            Some(tokio::task::spawn_blocking(move || server.wait()))
        }
    };

    let mut seen = Observations {
        writes: until_resumed(&mut writes, ended).await?,
        ..Observations::default()
    };
    if let Some(stopping) = stopping {
        stopping.await??;
    }
    tokio::time::sleep(STEADY_LOAD_DURATION).await;

    stop.store(true, Ordering::Relaxed);
    while let Ok(at) = writes.try_recv() {
        seen.writes.push(at);
    }
    writer.await?;
    while let Some(read) = clients.join_next().await {
        let (reads, failed) = read?;
        seen.reads += reads;
        seen.failed_reads += failed;
    }
    Ok(seen)
}

/// Waits until writes have resumed steadily after the leader was terminated at `ended`. Returns the times of all
/// writes.
pub(super) async fn until_resumed(
    writes: &mut UnboundedReceiver<Instant>,
    ended: Instant,
) -> Result<Vec<Instant>, Failure> {
    let mut seen = Vec::new();
    let again = async {
        while let Some(at) = writes.recv().await {
            seen.push(at);
            let last = seen.iter().rev().take(20);
            if at > ended + STEADY_LOAD_DURATION
                && last
                    .into_iter()
                    .all(|at| *at > ended + STEADY_LOAD_DURATION)
            {
                break;
            }
        }
    };
    timeout(GAP_MAX, again)
        .await
        .map_err(|_| "writes do not go on without the leader")?;
    Ok(seen)
}

/// Returns the longest time between two writes, in milliseconds.
pub(super) fn longest_gap(writes: &[Instant]) -> f64 {
    let longest = writes.windows(2).map(|pair| pair[1] - pair[0]).max();
    longest.unwrap_or(GAP_MAX).as_secs_f64() * 1e3
}

/// Creates keys one at a time, switching nodes on failure. Sends the time of each acknowledgement to `told`.
pub(super) async fn writer(
    targets: Vec<Target>,
    told: UnboundedSender<Instant>,
    stop: Arc<AtomicBool>,
    creation: CreateRequestBuilder,
) {
    let mut turn = 0;
    let mut connection = None;
    while !stop.load(Ordering::Relaxed) {
        if connection.is_none() {
            turn += 1;
            connection = targets[turn % targets.len()].connect_http1().await.ok();
        }
        let Some(open) = connection.as_mut() else {
            continue;
        };
        match timeout(CLIENT_TIMEOUT, open.exchange(&creation())).await {
            Ok(Ok(reply)) if reply.expect_ok().is_ok() => {
                let _ = told.send(Instant::now());
            }
            _ => connection = None,
        }
    }
}

/// Reads continuously until `stop` is set. Returns the number of reads and the number that failed.
async fn reader(target: Target, stop: Arc<AtomicBool>) -> (u64, u64) {
    let request = http1_request("PUT", &format!("/v1/key/hmac/{KEY_NAME}"), b"{}");
    let (mut reads, mut failed) = (0, 0);
    let mut connection = None;
    while !stop.load(Ordering::Relaxed) {
        if connection.is_none() {
            connection = target.connect_http1().await.ok();
        }
        let answer = match connection.as_mut() {
            Some(open) => timeout(CLIENT_TIMEOUT, open.exchange(&request)).await,
            None => Ok(Err("no connection".into())),
        };
        reads += 1;
        match answer {
            Ok(Ok(reply)) if reply.status == 200 => {}
            _ => {
                failed += 1;
                connection = None;
            }
        }
        // Pause, so that the readers leave processor time for the cluster.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    (reads, failed)
}
