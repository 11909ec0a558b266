//! Allocates ports for the servers of tests and benchmarks.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};

use socket2::{Domain, Socket, Type};

/// Ports outside the kernel's ephemeral range. A client could take an ephemeral port while its
/// server restarts.
const PORTS: std::ops::Range<u16> = 10_000..32_000;

static NEXT_PORT: LazyLock<AtomicU16> = LazyLock::new(|| {
    // Start each process at another port, so that parallel test programs rarely collide.
    let offset = std::process::id() * 97 % u32::from(PORTS.end - PORTS.start);
    AtomicU16::new(PORTS.start + u16::try_from(offset).unwrap_or(0))
});

/// Returns a port that is unused and that no other test has been given.
pub fn free_port() -> u16 {
    free_ports(1)
}

/// Returns the first of `count` consecutive ports like [`free_port`].
pub fn free_ports(count: u16) -> u16 {
    loop {
        let port = NEXT_PORT.fetch_add(count, Ordering::Relaxed);
        if !PORTS.contains(&port) {
            NEXT_PORT.store(PORTS.start, Ordering::Relaxed);
        } else if (port..port + count).all(|port| probe(port).is_some()) {
            return port;
        }
    }
}

/// Binds a socket to `port`. Returns `None` if a server listens there.
///
/// The socket doesn't listen, so it can't keep a server from using the port. This matters because
/// the socket can outlive its handle: a child process that another thread spawns holds a copy until
/// it calls `exec`.
pub fn probe(port: u16) -> Option<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).ok()?;
    socket.set_reuse_address(true).ok()?;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    socket.bind(&address.into()).ok().map(|()| socket)
}
