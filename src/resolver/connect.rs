//! Connects to a host name that has several addresses, some of which may drop all packets (RFC
//! 8305).

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;

use crate::{Resolver, Security};

/// How long a connection attempt runs alone before the next address is also tried.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// Interval between two lookups while a connection attempt has no result.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(250);

impl Resolver {
    /// Opens a TCP connection to `host`, without Nagle's algorithm. The caller limits the time.
    ///
    /// # Errors
    ///
    /// The error of the lookup, or of the connection attempt that fails last.
    pub async fn connect(
        &self,
        host: &str,
        port: u16,
        security: Security,
    ) -> io::Result<TcpStream> {
        let addresses = self.resolve(host, port, security).await?;

        let stream = tokio::select! {
            biased;
            stream = connect_to_any(addresses.clone()) => stream?,
            stream = self.connect_after_move(host, port, security, &addresses) => stream,
        };
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    /// Connects to `host` as soon as it has an address that is not among `tried_addresses`. When
    /// a Kubernetes pod has moved, its former address drops all packets, so an attempt there would
    /// end only by its timeout.
    async fn connect_after_move(
        &self,
        host: &str,
        port: u16,
        security: Security,
        tried_addresses: &[SocketAddr],
    ) -> TcpStream {
        loop {
            tokio::time::sleep(LOOKUP_INTERVAL).await;

            let mut addresses = self.resolve(host, port, security).await.unwrap_or_default();
            addresses.retain(|address| !tried_addresses.contains(address));
            if let Ok(stream) = connect_to_any(addresses).await {
                return stream;
            }
        }
    }
}

/// Returns the first connection that opens to any of `addresses`, or the error of the attempt that
/// fails last. The caller limits the time.
async fn connect_to_any(addresses: impl IntoIterator<Item = SocketAddr>) -> io::Result<TcpStream> {
    let mut addresses = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");

    // Start one more attempt whenever an attempt fails or the delay passes. Earlier attempts keep
    // running.
    loop {
        let next = addresses.next();
        if let Some(address) = next {
            attempts.push(TcpStream::connect(address));
        }

        tokio::select! {
            biased;
            result = attempts.next() => match result {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(error)) => failure = error,
                // No attempt is running, and no address is left.
                None => return Err(failure),
            },
            () = tokio::time::sleep(NEXT_ADDRESS_DELAY), if next.is_some() => {}
        }
    }
}
