//! Connects to a host name that has several addresses, some of which may drop all packets (RFC
//! 8305).

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;

/// How long a connection attempt runs alone before the next address is also tried.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// Returns the first connection that opens to any of `addresses`, or the error of the attempt that
/// fails last. The caller limits the time.
pub(super) async fn connect_to_any(
    addresses: impl IntoIterator<Item = SocketAddr>,
) -> io::Result<TcpStream> {
    let mut addresses = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");

    loop {
        let next = addresses.next();
        attempts.extend(next.map(TcpStream::connect));
        tokio::select! {
            biased;
            ended = attempts.next() => match ended {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(error)) => failure = error,
                None => return Err(failure),
            },
            () = tokio::time::sleep(NEXT_ADDRESS_DELAY), if next.is_some() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    /// Returns a socket that has a port but doesn't listen, so that connections are refused.
    fn bound_socket() -> (TcpSocket, SocketAddr) {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let address = socket.local_addr().expect("an address");
        (socket, address)
    }

    #[tokio::test]
    async fn a_silent_or_closed_address_does_not_hide_the_next_one() {
        let ((socket, silent), (_socket, closed)) = (bound_socket(), bound_socket());
        // Fill the listener's queue. The kernel then drops further requests, as a firewall does.
        let _silent = socket.listen(0).expect("a listener");
        let _queued = TcpStream::connect(silent).await.expect("a connection");
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
        let open = listener.local_addr().expect("an address");

        let connecting = tokio::time::timeout(
            Duration::from_secs(60),
            connect_to_any([silent, closed, open]),
        );
        let stream = connecting.await.expect("no timeout").expect("a connection");
        assert_eq!(stream.peer_addr().expect("an address"), open);

        let refused = connect_to_any([closed, closed])
            .await
            .expect_err("an error");
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }
}
