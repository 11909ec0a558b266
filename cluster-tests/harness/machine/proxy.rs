//! A network with injectable faults: one TCP proxy per directed pair of nodes, with a separate setting for each
//! direction.
//!
//! The proxies see only TLS, so they are limited to what a network can do: delay, drop, hold back and reset.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::harness::random::rng::Rng;
use crate::harness::wait::until;

const CHUNK_BYTES: usize = 16 << 10;
/// Maximum number of chunks in flight per connection and direction. Beyond that, the sender blocks.
const CHUNKS_MAX: usize = 64;
/// Maximum number of concurrent connections per proxy.
const CONNECTIONS_MAX: usize = 256;

/// What happens to the data that one node sends to another.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum LinkMode {
    /// Data is delivered.
    Pass,
    /// Data is delivered in order, after `mean` plus or minus `jitter`.
    Delay { mean: Duration, jitter: Duration },
    /// Data is delivered as over the slowest link that the product supports: after 150 ms, at 5 Mbit/s per connection.
    Slowest,
    /// Data is held back until the link is set to another mode.
    Hold,
    /// Data is dropped, and the connection stays half-open: it never delivers anything again.
    Drop,
    /// Drops this percentage of chunks. After a dropped chunk, its connection delivers no more data.
    Lossy(usize),
    /// Existing and new connections are reset.
    Reset,
}

/// The proxies between a set of nodes. They stop when this is dropped.
pub(crate) struct Network {
    /// Link modes, indexed by sender and receiver.
    ways: Vec<Vec<watch::Sender<LinkMode>>>,
    /// Proxy ports, indexed by connecting node and target node.
    ports: Vec<Vec<u16>>,
    _proxies: JoinSet<()>,
}

impl Network {
    /// Starts proxies between nodes that listen on `targets`, initially without faults. Requires a Tokio runtime.
    pub(crate) fn start(targets: &[u16], rng: &mut Rng) -> Self {
        let ways: Vec<Vec<_>> = targets
            .iter()
            .map(|_| {
                targets
                    .iter()
                    .map(|_| watch::Sender::new(LinkMode::Pass))
                    .collect()
            })
            .collect();

        let mut proxies = JoinSet::new();
        let mut ports = Vec::new();
        for (from, requests) in ways.iter().enumerate() {
            let mut row = Vec::new();
            for (to, target) in targets.iter().enumerate() {
                let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("bind");
                listener.set_nonblocking(true).expect("nonblocking");
                row.push(listener.local_addr().expect("an address").port());
                let listener = TcpListener::from_std(listener).expect("a listener");
                let link = Link {
                    target: SocketAddr::from((Ipv4Addr::LOCALHOST, *target)),
                    requests: requests[to].subscribe(),
                    answers: ways[to][from].subscribe(),
                };
                proxies.spawn(serve(listener, Arc::new(link), rng.fork()));
            }
            ports.push(row);
        }

        Self {
            ways,
            ports,
            _proxies: proxies,
        }
    }

    /// Returns the port that `from` connects to in order to reach `to`.
    pub(crate) fn port(&self, from: usize, to: usize) -> u16 {
        self.ports[from][to]
    }

    /// Sets the mode for data that `from` sends to `to`, regardless of which node opened the connection.
    pub(crate) fn set(&self, from: usize, to: usize, way: LinkMode) {
        self.ways[from][to].send_replace(way);
    }

    /// Sets the mode for both directions between two nodes.
    pub(crate) fn set_both(&self, one: usize, other: usize, way: LinkMode) {
        self.set(one, other, way);
        self.set(other, one, way);
    }

    /// Sets the mode for all links.
    pub(crate) fn set_all(&self, way: LinkMode) {
        for row in &self.ways {
            for sender in row {
                sender.send_replace(way);
            }
        }
    }
}

/// The proxied route from one node to another.
struct Link {
    target: SocketAddr,
    requests: watch::Receiver<LinkMode>,
    answers: watch::Receiver<LinkMode>,
}

async fn serve(listener: TcpListener, link: Arc<Link>, mut rng: Rng) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => accepted,
            Some(_) = connections.join_next() => continue,
        };
        if let Ok((near, _)) = accepted {
            let (link, rng) = (Arc::clone(&link), rng.fork());
            connections.spawn(async move {
                // Ignore the error: the nodes notice that the connection has ended.
                let _ = link.relay(near, rng).await;
            });
        }
    }
}

impl Link {
    async fn relay(&self, mut near: TcpStream, mut rng: Rng) -> io::Result<()> {
        let (mut requests, mut answers) = (self.requests.clone(), self.answers.clone());

        let cut = async {
            tokio::select! {
                _ = requests.wait_for(|way| *way == LinkMode::Reset) => {}
                _ = answers.wait_for(|way| *way == LinkMode::Reset) => {}
            }
        };

        let pass = async {
            let mut far = TcpStream::connect(self.target).await?;
            far.set_nodelay(true)?;
            near.set_nodelay(true)?;
            let (near_in, near_out) = near.split();
            let (far_in, far_out) = far.split();
            // Close both directions when one ends. HTTP/2 doesn't use half-closed connections.
            tokio::select! {
                ended = pump(near_in, far_out, self.requests.clone(), rng.fork()) => ended,
                ended = pump(far_in, near_out, self.answers.clone(), rng.fork()) => ended,
            }
        };

        tokio::select! {
            ended = pass => return ended,
            () = cut => {}
        }
        socket2::SockRef::from(&near).set_linger(Some(Duration::ZERO))
    }
}

/// Copies data from `from` to `to`, applying the link's mode. Returns when either side closes.
async fn pump(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    way: watch::Receiver<LinkMode>,
    mut rng: Rng,
) -> io::Result<()> {
    let (chunks, mut due) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);

    let entrance = way.clone();
    let take = async move {
        let mut last = Instant::now();
        loop {
            let mut chunk = vec![0; CHUNK_BYTES];
            let length = from.read(&mut chunk).await?;
            if length == 0 {
                return Ok(());
            }
            chunk.truncate(length);

            let now = *entrance.borrow();
            let is_lost = match now {
                LinkMode::Drop => true,
                LinkMode::Lossy(percent) => rng.chance(percent),
                _ => false,
            };
            if is_lost {
                drop(chunks);
                return discard_until_closed(from).await;
            }

            last = last.max(Instant::now() + latency(now, &mut rng)) + transfer_time(now, length);
            if chunks.send((last, chunk)).await.is_err() {
                return Ok(());
            }
        }
    };

    let mut exit = way;
    let give = async move {
        while let Some((at, chunk)) = due.recv().await {
            until(at).await;
            let _ = exit.wait_for(|way| *way != LinkMode::Hold).await;
            to.write_all(&chunk).await?;
        }
        // Keep the connection open after data was dropped.
        std::future::pending().await
    };

    tokio::select! {
        ended = take => ended,
        ended = give => ended,
    }
}

/// Discards data until the sender closes the connection.
async fn discard_until_closed(mut from: ReadHalf<'_>) -> io::Result<()> {
    let mut sink = vec![0; CHUNK_BYTES];
    while from.read(&mut sink).await? > 0 {}
    Ok(())
}

fn latency(way: LinkMode, rng: &mut Rng) -> Duration {
    match way {
        LinkMode::Delay { mean, jitter } => {
            let spread = u64::try_from(jitter.as_millis() * 2).expect("a jitter") + 1;
            (mean + rng.millis(0..spread)).saturating_sub(jitter)
        }
        LinkMode::Slowest => Duration::from_millis(150),
        _ => Duration::ZERO,
    }
}

/// Returns how long `bytes` occupy the link.
fn transfer_time(way: LinkMode, bytes: usize) -> Duration {
    match way {
        LinkMode::Slowest => Duration::from_micros(bytes as u64 * 8 / 5),
        _ => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use tokio::time::timeout;

    use super::*;
    use crate::harness::random::rng::Rng;

    const SHORT: Duration = Duration::from_millis(100);
    const LONG: Duration = Duration::from_secs(20);

    /// Creates a network of two nodes, of which the second is an echo server, and connects the first to it.
    async fn connect_to_echo_server(way: LinkMode) -> (Network, TcpStream) {
        let echo = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .expect("bind");
        let port = echo.local_addr().expect("an address").port();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = echo.accept().await {
                tokio::spawn(async move {
                    let (mut from, mut to) = stream.split();
                    let _ = tokio::io::copy(&mut from, &mut to).await;
                });
            }
        });
        let network = Network::start(&[port, port], &mut Rng::new(1));
        network.set(0, 1, way);
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, network.port(0, 1))).await;
        (network, stream.expect("connect"))
    }

    /// Sends one byte. Returns the number of bytes received, or `None` if none arrive within `limit`.
    async fn ping(stream: &mut TcpStream, limit: Duration) -> io::Result<Option<usize>> {
        stream.write_all(b"x").await?;
        match timeout(limit, stream.read(&mut [0; 8])).await {
            Ok(read) => read.map(Some),
            Err(_elapsed) => Ok(None),
        }
    }

    #[tokio::test]
    async fn data_is_delivered_with_the_configured_delay() {
        let (network, mut stream) = connect_to_echo_server(LinkMode::Pass).await;
        assert_eq!(ping(&mut stream, LONG).await.expect("open"), Some(1));
        let (mean, jitter) = (Duration::from_millis(75), Duration::from_millis(50));
        network.set(0, 1, LinkMode::Delay { mean, jitter });
        let asked = Instant::now();
        assert_eq!(ping(&mut stream, LONG).await.expect("open"), Some(1));
        assert!(asked.elapsed() >= mean - jitter, "{:?}", asked.elapsed());
    }

    #[tokio::test]
    async fn the_slowest_link_limits_the_bandwidth() {
        let (_network, mut stream) = connect_to_echo_server(LinkMode::Slowest).await;
        let (mut data, sent) = (vec![0; 62_500], Instant::now());
        stream.write_all(&data).await.expect("open");
        stream.read_exact(&mut data).await.expect("open");
        assert!(sent.elapsed() >= Duration::from_millis(150 + 99));
    }

    #[tokio::test]
    async fn held_data_is_delivered_after_release() {
        let (network, mut stream) = connect_to_echo_server(LinkMode::Hold).await;
        assert_eq!(ping(&mut stream, SHORT).await.expect("open"), None);
        network.set_all(LinkMode::Pass);
        let arrived = timeout(LONG, stream.read(&mut [0; 8])).await;
        assert_eq!(arrived.expect("in time").expect("open"), 1);
    }

    #[tokio::test]
    async fn dropped_data_leaves_the_connection_half_open() {
        for way in [LinkMode::Drop, LinkMode::Lossy(100)] {
            let (network, mut stream) = connect_to_echo_server(way).await;
            assert_eq!(ping(&mut stream, SHORT).await.expect("open"), None);
            network.set_all(LinkMode::Pass);
            assert_eq!(ping(&mut stream, SHORT).await.expect("open"), None);
            let mut again = TcpStream::connect((Ipv4Addr::LOCALHOST, network.port(0, 1)))
                .await
                .expect("connect");
            assert_eq!(ping(&mut again, LONG).await.expect("open"), Some(1));
        }
    }

    #[tokio::test]
    async fn each_direction_fails_independently() {
        let (network, mut stream) = connect_to_echo_server(LinkMode::Pass).await;
        network.set(1, 0, LinkMode::Drop);
        assert_eq!(ping(&mut stream, SHORT).await.expect("open"), None);
    }

    #[tokio::test]
    async fn connections_are_reset() {
        let (network, mut stream) = connect_to_echo_server(LinkMode::Pass).await;
        assert_eq!(ping(&mut stream, LONG).await.expect("open"), Some(1));
        network.set(1, 0, LinkMode::Reset);
        let ended = timeout(LONG, stream.read(&mut [0; 8]))
            .await
            .expect("in time");
        assert_eq!(ended.expect_err("reset").kind(), ErrorKind::ConnectionReset);
    }
}
