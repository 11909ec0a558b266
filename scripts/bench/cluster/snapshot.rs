//! Measures whether taking a Raft snapshot increases client latency.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::creates::create_request;
use super::nodes::Nodes;
use crate::client::Target;
use crate::operation::http1_request;
use crate::{Failure, KEY_NAME};

/// Number of clients that create keys, so that the log grows until a snapshot is taken.
const WRITERS: usize = 4;

/// Timeout for a snapshot to be taken.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(300);

/// Upper bound for the time between the start of a snapshot and the appearance of its file.
const WINDOW: Duration = Duration::from_secs(2);

/// Interval between two scans of the snapshot directory, and between two reads.
const POLL: Duration = Duration::from_millis(1);

/// Completion time and latency of each request.
type Latencies = Vec<(Instant, Duration)>;

/// Puts load on the leader until it has taken a snapshot, and prints the highest latencies.
pub(super) async fn measure(nodes: &Nodes) -> Result<(), Failure> {
    let leader = nodes.until_healthy().await?;
    let target = &nodes.targets[leader];

    let stop = Arc::new(AtomicBool::new(false));
    let mut writers = JoinSet::new();
    for _ in 0..WRITERS {
        writers.spawn(client(target.clone(), None, Arc::clone(&stop)));
    }
    let read = http1_request("PUT", &format!("/v1/key/hmac/{KEY_NAME}"), b"{}");
    let reader = tokio::spawn(client(target.clone(), Some(read), Arc::clone(&stop)));

    let began = Instant::now();
    let made = loop {
        let made = until_new_snapshot(&nodes.snapshots(leader)).await?;
        // Measure only a snapshot that is preceded by a long enough baseline period.
        if made - began > 2 * WINDOW {
            break made;
        }
    };
    tokio::time::sleep(WINDOW).await;

    stop.store(true, Ordering::Relaxed);
    let mut writes = Latencies::new();
    while let Some(ended) = writers.join_next().await {
        writes.extend(ended??);
    }
    let reads = reader.await??;

    println!("\n| longest, ms | while a snapshot is made | before |\n|---|--:|--:|");
    for (what, latencies) in [("read of a cached key", &reads), ("create", &writes)] {
        let longest = |from: Instant, to: Instant| {
            let longest = latencies
                .iter()
                .filter(|(at, _)| (from..to).contains(at))
                .map(|(_, latency)| *latency)
                .max();
            longest.unwrap_or_default().as_secs_f64() * 1e3
        };
        let during = longest(made - WINDOW, made + WINDOW);
        let before = longest(began, made - WINDOW);
        println!("| {what} | {during:.1} | {before:.1} |");
    }
    Ok(())
}

/// Waits until a new Raft snapshot appears in `directory`, and returns the time.
async fn until_new_snapshot(directory: &Path) -> Result<Instant, Failure> {
    let before = files(directory)?;
    let started = Instant::now();
    while started.elapsed() < SNAPSHOT_TIMEOUT {
        if files(directory)?.iter().any(|file| !before.contains(file)) {
            return Ok(Instant::now());
        }
        tokio::time::sleep(POLL).await;
    }
    Err("no snapshot is made".into())
}

fn files(directory: &Path) -> Result<BTreeSet<String>, Failure> {
    let mut names = BTreeSet::new();
    for entry in std::fs::read_dir(directory)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.ends_with(".snap") {
            names.insert(name);
        }
    }
    Ok(names)
}

/// Sends `request` repeatedly, or creates keys if it is `None`, until `stop` is set.
async fn client(
    target: Target,
    request: Option<Vec<u8>>,
    stop: Arc<AtomicBool>,
) -> Result<Latencies, Failure> {
    let mut connection = target.connect_http1().await?;
    let mut latencies = Latencies::new();
    while !stop.load(Ordering::Relaxed) {
        let next = request.clone().unwrap_or_else(|| create_request().1);
        let started = Instant::now();
        connection.exchange(&next).await?.expect_ok()?;
        let ended = Instant::now();
        latencies.push((ended, ended - started));
        if request.is_some() {
            tokio::time::sleep(POLL).await;
        }
    }
    Ok(latencies)
}
