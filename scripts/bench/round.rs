//! Runs one round: loads all connections for a few seconds and measures the cost to the server.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::Failure;
use crate::client::{Http1, Http2, Target};
use crate::operation::EncodedRequest;
use crate::process::Pid;
use crate::shape::Shape;

/// Unmeasured warm-up time at the start of each round.
const WARM_UP: Duration = Duration::from_millis(200);

/// Timeout for the last responses of a round, and for opening all connections.
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);

/// Phases of a round. Responses count only during `MEASURING`.
const WARMING: u8 = 0;
const MEASURING: u8 = 1;
const STOPPING: u8 = 2;

/// An HTTP/1.1 connection or HTTP/2 stream slot, which carries one request at a time.
enum RequestSlot {
    Http1(Box<Http1>),
    Http2(Http2),
}

/// All lanes (connections or stream slots) to one server.
pub(crate) struct RequestSlots(Vec<RequestSlot>);

/// Results of one round.
pub(crate) struct Round {
    /// The server's CPU time per request, in µs.
    pub(crate) cpu_microseconds: f64,
    /// Requests per second.
    pub(crate) rate: f64,
    /// Median latency in milliseconds.
    pub(crate) p50_milliseconds: f64,
    /// 99th percentile latency in milliseconds.
    pub(crate) p99_milliseconds: f64,
}

impl RequestSlots {
    /// Opens the connections that `shape` describes.
    pub(crate) async fn open(shape: Shape, target: &Target) -> Result<Self, Failure> {
        timeout(ROUND_TIMEOUT, Self::open_all(shape, target))
            .await
            .map_err(|_| "the connections take too long to open")?
    }

    async fn open_all(shape: Shape, target: &Target) -> Result<Self, Failure> {
        let mut lanes = Vec::new();
        match shape {
            Shape::Http1 { connections } => {
                for _ in 0..connections {
                    lanes.push(RequestSlot::Http1(Box::new(target.connect_http1().await?)));
                }
            }
            Shape::Http2 {
                connections,
                streams,
            } => {
                for _ in 0..connections {
                    let connection = target.connect_http2().await?;
                    lanes.extend((0..streams).map(|_| RequestSlot::Http2(connection.clone())));
                }
            }
        }
        Ok(Self(lanes))
    }

    /// Sends `load` on all lanes for the duration `length`.
    pub(crate) async fn run(
        &mut self,
        load: &Arc<EncodedRequest>,
        process: Pid,
        length: Duration,
    ) -> Result<Round, Failure> {
        let phase = Arc::new(AtomicU8::new(WARMING));
        let mut lanes = JoinSet::new();
        for lane in self.0.drain(..) {
            lanes.spawn(drive(lane, Arc::clone(load), Arc::clone(&phase)));
        }
        tokio::time::sleep(WARM_UP).await;
        let cpu_before = process.cpu_microseconds()?;
        let started = Instant::now();
        phase.store(MEASURING, Ordering::Relaxed);
        tokio::time::sleep(length).await;
        phase.store(STOPPING, Ordering::Relaxed);
        let elapsed = started.elapsed();
        let cpu = process.cpu_microseconds()? - cpu_before;

        let mut latencies = Vec::new();
        let finished = timeout(ROUND_TIMEOUT, async {
            while let Some(driven) = lanes.join_next().await {
                let (lane, measured) = driven??;
                self.0.push(lane);
                latencies.extend(measured);
            }
            Ok::<_, Failure>(())
        });
        finished.await.map_err(|_| "an answer does not come")??;
        Round::new(latencies, cpu, elapsed)
    }
}

impl RequestSlot {
    async fn send(&mut self, load: &EncodedRequest) -> Result<(), Failure> {
        match self {
            Self::Http1(connection) => connection.send(load).await,
            Self::Http2(stream) => stream.send(load).await,
        }
    }
}

/// Sends requests on one lane until the round ends. Returns the lane and the measured latencies.
async fn drive(
    mut lane: RequestSlot,
    load: Arc<EncodedRequest>,
    phase: Arc<AtomicU8>,
) -> Result<(RequestSlot, Vec<Duration>), Failure> {
    let mut latencies = Vec::with_capacity(1024);
    loop {
        let started = Instant::now();
        lane.send(&load).await?;
        let latency = started.elapsed();
        match phase.load(Ordering::Relaxed) {
            WARMING => {}
            MEASURING => latencies.push(latency),
            _ => return Ok((lane, latencies)),
        }
    }
}

impl Round {
    fn new(mut latencies: Vec<Duration>, cpu: u64, elapsed: Duration) -> Result<Self, Failure> {
        latencies.sort_unstable();
        let Some(last) = latencies.len().checked_sub(1) else {
            return Err("no request was answered in a whole round".into());
        };
        let percentile = |percent: usize| latencies[last * percent / 100].as_secs_f64() * 1e3;
        let requests = latencies.len() as f64;
        Ok(Self {
            cpu_microseconds: cpu as f64 / requests,
            rate: requests / elapsed.as_secs_f64(),
            p50_milliseconds: percentile(50),
            p99_milliseconds: percentile(99),
        })
    }
}
