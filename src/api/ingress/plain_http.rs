//! Detects clients that send plain HTTP because their URL starts with `http://`, and responds with
//! an HTTP error.

use std::io;

use keswick_base::limits::SHUTDOWN_GRACE;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Error message that is logged for a plain HTTP client.
pub(super) const REASON: &str = "client sent an HTTP request to an HTTPS server";

/// Error message that is logged for a load balancer that uses the PROXY protocol.
pub(super) const PROXY_REASON: &str = "the connection begins with the PROXY protocol, which is not \
                                       supported; turn it off in the load balancer";

const PLAIN_HTTP_RESPONSE: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

/// Five-byte prefixes that identify a plain HTTP request. A TLS connection never starts with a
/// letter.
const REQUEST_PREFIXES: [&[u8; 5]; 6] =
    [b"GET /", b"HEAD ", b"POST ", b"PUT /", b"DELET", b"OPTIO"];

/// First five bytes of the PROXY protocol, in its versions 1 and 2.
const PROXY_PREFIXES: [&[u8; 5]; 2] = [b"PROXY", b"\r\n\r\n\0"];

/// Rejects a connection whose `first` bytes are those of a plain HTTP request or of the PROXY
/// protocol. Any other connection is returned unread.
///
/// # Errors
///
/// For plain HTTP, responds to the client and returns a TLS error with [`REASON`]. Also returns I/O
/// errors.
pub(super) async fn refuse_if_plain_http(
    mut stream: TcpStream,
    first: [u8; 5],
) -> io::Result<TcpStream> {
    if PROXY_PREFIXES.contains(&&first) {
        // Read the header, because closing a socket with unread data would reset the connection.
        let _ = stream.read_buf(&mut Vec::with_capacity(4096)).await?;
        return Err(io::Error::other(rustls::Error::General(
            PROXY_REASON.to_owned(),
        )));
    }

    if !REQUEST_PREFIXES.contains(&&first) {
        return Ok(stream);
    }

    // Read the request, because the OS would discard the response when closing a socket with unread
    // data.
    let _ = stream.read_buf(&mut Vec::with_capacity(4096)).await?;
    stream.write_all(PLAIN_HTTP_RESPONSE).await?;
    stream.shutdown().await?;

    // For the same reason, discard further input until the client closes the connection.
    let mut rest = Vec::with_capacity(4096);
    let until_closed = async {
        while stream.read_buf(&mut rest).await.is_ok_and(|read| read > 0) {
            rest.clear();
        }
    };
    let _ = tokio::time::timeout(SHUTDOWN_GRACE, until_closed).await;

    Err(io::Error::other(rustls::Error::General(REASON.to_owned())))
}
