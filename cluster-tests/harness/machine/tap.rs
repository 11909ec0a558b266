//! A TCP relay that records all traffic in both directions.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use crate::harness::server::free_port;

/// A recording relay to a local port. It runs until the test process exits.
pub(crate) struct RecordingRelay {
    /// Port on which the relay listens.
    pub(crate) port: u16,
    recorded: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl RecordingRelay {
    /// Starts a relay to `port`.
    pub(crate) fn relay_to(port: u16) -> Self {
        let own = free_port();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, own)).expect("a port");
        let recorded = Arc::<Mutex<Vec<Vec<u8>>>>::default();
        let record = Arc::clone(&recorded);
        std::thread::spawn(move || {
            for near in listener.incoming().flatten() {
                // If the node is down, close the client's connection too.
                let Ok(far) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)) else {
                    continue;
                };
                for socket in [&near, &far] {
                    socket.set_nodelay(true).expect("a socket");
                }
                relay(&near, &far, &record);
                relay(&far, &near, &record);
            }
        });
        Self {
            port: own,
            recorded,
        }
    }

    /// Returns the recorded bytes, one entry per connection and direction.
    pub(crate) fn recorded(&self) -> Vec<Vec<u8>> {
        self.recorded.lock().expect("recordings").clone()
    }
}

/// Spawns a thread that copies `from` to `to` and records the data, until the stream ends.
fn relay(from: &TcpStream, to: &TcpStream, recorded: &Arc<Mutex<Vec<Vec<u8>>>>) {
    let mut from = from.try_clone().expect("a socket");
    let mut to = to.try_clone().expect("a socket");
    let recorded = Arc::clone(recorded);
    std::thread::spawn(move || {
        let number = {
            let mut recorded = recorded.lock().expect("recordings");
            recorded.push(Vec::new());
            recorded.len() - 1
        };
        let mut buffer = [0; 16 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            recorded.lock().expect("recordings")[number].extend_from_slice(&buffer[..count]);
            if to.write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Write);
    });
}
