//! Measures how many keys per second clients can create.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::nodes::{COUNT, Nodes};
use crate::Failure;
use crate::client::Target;
use crate::operation::http1_request;
use crate::report::median;

/// Counter that makes key names unique across clients.
static NEXT: AtomicU64 = AtomicU64::new(0);

/// Builds a request that creates a new key on each call.
pub(super) type CreateRequestBuilder = Arc<dyn Fn() -> Vec<u8> + Send + Sync>;

/// Returns the `CreateRequestBuilder` for Keswick nodes.
pub(super) fn kes_create_requests() -> CreateRequestBuilder {
    Arc::new(|| create_request().1)
}

/// Returns an unused key name.
pub(super) fn new_name() -> String {
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    format!("bench-{number}")
}

/// Returns an unused key name and the request that creates it.
pub(super) fn create_request() -> (String, Vec<u8>) {
    let name = new_name();
    let request = http1_request("PUT", &format!("/v1/key/create/{name}"), b"");
    (name, request)
}

/// Measures creates with one client at the leader, and with 64 clients at the leader and at a follower.
pub(super) async fn measure(nodes: &Nodes, rounds: u32, length: Duration) -> Result<(), Failure> {
    let leader = nodes.until_healthy().await?;
    let follower = (leader + 1) % COUNT;
    for (what, index, clients) in [
        ("1 client, at the leader", leader, 1),
        ("64 clients, at the leader", leader, 64),
        ("64 clients, at a follower", follower, 64),
    ] {
        let mut measured = Vec::new();
        for _ in 0..rounds {
            let until = StopCondition::Time(Instant::now() + length);
            measured.push(
                create(
                    &nodes.targets[index],
                    clients,
                    until,
                    &kes_create_requests(),
                )
                .await?,
            );
        }
        let figure =
            |figure: fn(&CreateResults) -> f64| median(measured.iter().map(figure).collect());
        println!(
            "| {what} | {:.0} | {:.2} / {:.2} |",
            figure(|creates| creates.rate),
            figure(|creates| creates.percentile(50)),
            figure(|creates| creates.percentile(99)),
        );
    }
    Ok(())
}

/// When the clients stop creating keys.
#[derive(Clone, Copy)]
pub(super) enum StopCondition {
    Time(Instant),
    /// After each client has created this many keys.
    Count(u64),
}

/// Results of a round of creates.
pub(super) struct CreateResults {
    /// Keys per second.
    pub(super) rate: f64,
    /// Number of keys created.
    pub(super) count: usize,
    /// Request latencies, in ascending order.
    latencies: Vec<Duration>,
}

impl CreateResults {
    /// Returns a latency percentile in milliseconds.
    pub(super) fn percentile(&self, percent: usize) -> f64 {
        let last = self.latencies.len().saturating_sub(1);
        let latency = self.latencies.get(last * percent / 100);
        latency.map_or(f64::NAN, |latency| latency.as_secs_f64() * 1e3)
    }
}

/// Creates keys with `clients` clients, each on its own connection.
pub(super) async fn create(
    target: &Target,
    clients: usize,
    until: StopCondition,
    creation: &CreateRequestBuilder,
) -> Result<CreateResults, Failure> {
    let target = Arc::new(target.clone());
    let started = Instant::now();
    let mut tasks = JoinSet::new();
    for _ in 0..clients {
        tasks.spawn(client(Arc::clone(&target), until, Arc::clone(creation)));
    }
    let mut latencies = Vec::new();
    while let Some(ended) = tasks.join_next().await {
        latencies.extend(ended??);
    }
    latencies.sort_unstable();
    Ok(CreateResults {
        rate: latencies.len() as f64 / started.elapsed().as_secs_f64(),
        count: latencies.len(),
        latencies,
    })
}

async fn client(
    target: Arc<Target>,
    until: StopCondition,
    creation: CreateRequestBuilder,
) -> Result<Vec<Duration>, Failure> {
    let mut connection = target.connect_http1().await?;
    let mut latencies: Vec<Duration> = Vec::new();
    loop {
        let is_done = match until {
            StopCondition::Time(end) => Instant::now() >= end,
            StopCondition::Count(count) => latencies.len() as u64 >= count,
        };
        if is_done {
            return Ok(latencies);
        }
        let request = creation();
        let started = Instant::now();
        connection.exchange(&request).await?.expect_ok()?;
        latencies.push(started.elapsed());
    }
}
