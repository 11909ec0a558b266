//! Reserves ports for the real servers that tests start.

use std::sync::{Mutex, PoisonError};

use keswick_test_services::server::FakeServer;
use tokio::net::TcpSocket;

/// Sockets that keep ports reserved until the test process exits. Otherwise a client could reach another test's server
/// after its own has stopped.
static RESERVED_SOCKETS: Mutex<Vec<TcpSocket>> = Mutex::new(Vec::new());

/// Returns a local port that no other test will get.
pub(crate) fn free_port() -> u16 {
    let (socket, address) = FakeServer::reserve_address();
    let mut held = RESERVED_SOCKETS
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    held.push(socket);
    address.port()
}
