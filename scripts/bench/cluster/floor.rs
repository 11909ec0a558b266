//! Measures the two steps without which no change can be replicated: a durable append, and a round trip.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Instant;

use crate::report::median;

/// Approximate size of a log entry that creates one key.
const ENTRY: [u8; 400] = [1; 400];

const REPETITIONS: usize = 500;

/// Prints the median time of an append with fsync in `directory`, and of a round trip over loopback.
pub(super) fn measure(directory: &Path) -> io::Result<()> {
    let mut file = File::create(directory.join("appended"))?;
    let append = median_microseconds(|| file.write_all(&ENTRY).and_then(|()| file.sync_data()))?;

    let listener = TcpListener::bind(("127.0.0.1", 0))?;
    let mut client = TcpStream::connect(listener.local_addr()?)?;
    let (server, _) = listener.accept()?;
    // The thread ends when the client closes the connection.
    std::thread::spawn(move || io::copy(&mut &server, &mut &server));
    let mut echo = ENTRY;
    let round_trip = median_microseconds(|| {
        client
            .write_all(&ENTRY)
            .and_then(|()| client.read_exact(&mut echo))
    })?;
    println!("An append with fsync takes {append:.0} µs, and a round trip {round_trip:.0} µs.");
    Ok(())
}

fn median_microseconds(mut step: impl FnMut() -> io::Result<()>) -> io::Result<f64> {
    let times = (0..REPETITIONS).map(|_| {
        let started = Instant::now();
        step().map(|()| started.elapsed().as_secs_f64() * 1e6)
    });
    Ok(median(times.collect::<io::Result<_>>()?))
}
