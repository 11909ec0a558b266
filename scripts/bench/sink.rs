//! An OTLP trace receiver that accepts and discards everything.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufStream};
use tokio::net::{TcpListener, TcpStream};

use crate::Failure;

/// An empty OTLP response, which means that nothing was rejected.
const EMPTY_RESPONSE: &[u8] =
    b"HTTP/1.1 200 OK\r\ncontent-type: application/x-protobuf\r\ncontent-length: 0\r\n\r\n";

/// A running receiver.
pub(crate) struct Sink {
    pub(crate) address: SocketAddr,
    bytes: Arc<AtomicU64>,
}

impl Sink {
    /// Starts a receiver on the current runtime.
    pub(crate) async fn start(address: SocketAddr) -> Result<Self, Failure> {
        let listener = TcpListener::bind(address).await?;
        let bytes = Arc::new(AtomicU64::new(0));
        let received = Arc::clone(&bytes);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let received = Arc::clone(&received);
                // Ignore connection errors: they show up in the number of bytes received.
                tokio::spawn(async move { drop(serve(stream, &received).await) });
            }
        });
        Ok(Self { address, bytes })
    }

    /// Returns the number of body bytes received so far.
    pub(crate) fn received(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

async fn serve(stream: TcpStream, received: &AtomicU64) -> Result<(), Failure> {
    let mut stream = BufStream::new(stream);
    let mut line = String::new();
    loop {
        let mut length = 0_u64;
        loop {
            line.clear();
            if stream.read_line(&mut line).await? == 0 {
                return Ok(());
            }
            let Some((name, value)) = line.trim_end().split_once(':') else {
                if line == "\r\n" {
                    break;
                }
                continue;
            };
            if name.eq_ignore_ascii_case("content-length") {
                length = value.trim().parse()?;
            }
        }
        tokio::io::copy(&mut (&mut stream).take(length), &mut tokio::io::sink()).await?;
        received.fetch_add(length, Ordering::Relaxed);
        stream.write_all(EMPTY_RESPONSE).await?;
        stream.flush().await?;
    }
}
