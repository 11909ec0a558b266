//! Connections to a syslog server. All calls block, and the timeout applies to each step.

use std::collections::VecDeque;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::secret::SecretBytes;
use keswick_crypto::tls::pem;
use keswick_crypto::tls::server_verifier::TrustedServerVerifier;
use keswick_crypto::tls::system_roots::system_roots;
use keswick_resolver::{Resolver, Security, split_address};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};
use socket2::{Domain, SockAddr, SockRef, Socket, TcpKeepalive, Type};

use crate::audit::settings::SyslogTarget;

/// How long to wait for a "connection refused" error after sending a UDP datagram.
const REFUSAL_TIME: Duration = Duration::from_millis(250);

/// Maximum bytes per write, equal to one TLS record. The server can't read a TLS record until it is
/// complete.
const CHUNK_BYTES: usize = 16 << 10;

/// Idle time after which TCP keepalive probes the server's host.
const KEEP_ALIVE: Duration = Duration::from_secs(60);

/// Maximum number of consecutive reads when discarding data from the server.
const READS_MAX: usize = 64;

/// Splits off the first line without its newline, and returns it with the remaining lines.
pub(super) fn split_line(lines: &[u8]) -> (&[u8], &[u8]) {
    let end = lines.iter().position(|byte| *byte == b'\n');
    match end {
        Some(end) => (&lines[..end], &lines[end + 1..]),
        None => (lines, &[]),
    }
}

/// An open connection. The two datagram transports send one line at a time, and a stream (TCP or
/// TLS) sends several.
pub(super) enum Connection {
    Unix(Socket),
    Udp(Udp),
    Stream(Box<Stream>),
}

impl Connection {
    pub(super) fn open(target: &SyslogTarget, timeout: Duration) -> io::Result<Self> {
        Ok(match target {
            SyslogTarget::Unix(path) => {
                let socket = Socket::new(Domain::UNIX, Type::DGRAM, None)?;
                socket.connect(&SockAddr::unix(path)?)?;
                socket.set_write_timeout(Some(timeout))?;
                Self::Unix(socket)
            }
            SyslogTarget::Udp(address) => Self::Udp(Udp::open(address)?),
            SyslogTarget::Tcp(address) => {
                Self::Stream(Box::new(Stream::open(address, None, timeout)?))
            }
            SyslogTarget::Tls { address, ca } => {
                let session = tls_session(address, ca.as_deref())?;
                Self::Stream(Box::new(Stream::open(address, Some(session), timeout)?))
            }
        })
    }

    /// Sends at least one line and advances `lines` past what was sent. Each line is prefixed with
    /// the syslog header `head`.
    ///
    /// After a `WouldBlock` or `Interrupted` error, call this again with the same arguments to
    /// resume the write.
    pub(super) fn send(&mut self, head: &[u8], lines: &mut &[u8]) -> io::Result<()> {
        let (line, rest) = split_line(lines);
        match self {
            Self::Unix(socket) => drop(socket.send(&[head, line].concat())?),
            Self::Udp(udp) => udp.send(&[head, line].concat())?,
            Self::Stream(stream) => return stream.send(head, lines),
        }

        *lines = rest;
        Ok(())
    }

    /// Returns whether the server has closed the connection. Data written after that is lost
    /// without an error.
    pub(super) fn is_closed_by_server(&mut self) -> io::Result<bool> {
        match self {
            Self::Unix(_) | Self::Udp(_) => Ok(false),
            Self::Stream(stream) => stream.is_closed_by_server(),
        }
    }

    /// Returns the number of previously sent lines that `error` shows to be lost.
    pub(super) fn lost_before(&self, error: &io::Error) -> u64 {
        let is_refused = error.kind() == io::ErrorKind::ConnectionRefused;
        match self {
            // UDP reports "connection refused" for an earlier datagram, which is therefore lost.
            // The first datagram is the exception: `Udp::send` waits for its refusal, and the
            // caller sends that line again.
            Self::Udp(udp) if is_refused && udp.is_proven => 1,
            _ => 0,
        }
    }

    /// Closes the connection gracefully, so that the server receives all sent lines.
    pub(super) fn close(self) {
        if let Self::Stream(stream) = self {
            stream.close();
        }
    }
}

/// Syslog over UDP, which doesn't confirm delivery (RFC 5426).
pub(super) struct Udp {
    socket: UdpSocket,
    /// Whether the first datagram was sent without being refused, which suggests that a server is
    /// listening.
    is_proven: bool,
}

impl Udp {
    fn open(address: &str) -> io::Result<Self> {
        let socket = connect_to_any(address, Security::Plain, |socket_address| {
            let any = if socket_address.is_ipv4() {
                "0.0.0.0:0"
            } else {
                "[::]:0"
            };
            let socket = UdpSocket::bind(any)?;
            socket.connect(socket_address)?;
            Ok(socket)
        })?;
        socket.set_read_timeout(Some(REFUSAL_TIME))?;

        Ok(Self {
            socket,
            is_proven: false,
        })
    }

    fn send(&mut self, message: &[u8]) -> io::Result<()> {
        self.socket.send(message)?;
        if self.is_proven {
            return Ok(());
        }

        // Wait for a "connection refused" error after the first datagram. Otherwise, with no
        // listener on the port, every other send would appear to succeed.
        match self.socket.recv(&mut [0]) {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Err(error),
            _ => {
                self.is_proven = true;
                Ok(())
            }
        }
    }
}

/// Syslog over TCP or TLS. Each message has a length prefix (RFC 6587, RFC 5425).
pub(super) struct Stream {
    socket: TcpStream,
    tls: Option<ClientConnection>,
    /// The messages that are being written.
    chunk: Vec<u8>,
    /// Number of bytes of `chunk` that the kernel has accepted.
    written: usize,
    /// End offsets in `chunk` of the messages that are not yet fully written.
    ends: VecDeque<usize>,
}

impl Stream {
    fn open(
        address: &str,
        mut tls: Option<ClientConnection>,
        timeout: Duration,
    ) -> io::Result<Self> {
        let security = if tls.is_some() {
            Security::Tls
        } else {
            Security::Plain
        };
        let mut socket = connect_to_any(address, security, |socket_address| {
            TcpStream::connect_timeout(&socket_address, timeout)
        })?;
        socket.set_write_timeout(Some(timeout))?;
        socket.set_read_timeout(Some(timeout))?;
        // Send immediately, because data that waits in the socket is lost if this host goes down.
        socket.set_nodelay(true)?;
        SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEP_ALIVE))?;

        if let Some(session) = &mut tls {
            session.complete_io(&mut socket)?;
        }

        Ok(Self {
            socket,
            tls,
            chunk: Vec::new(),
            written: 0,
            ends: VecDeque::new(),
        })
    }

    /// Writes one chunk of messages, and advances `lines` past each message that is fully written.
    /// If an earlier call has left a chunk unfinished, continues that chunk instead.
    fn send(&mut self, head: &[u8], lines: &mut &[u8]) -> io::Result<()> {
        if self.ends.is_empty() {
            self.begin_chunk(head, lines)?;
        }

        while !self.ends.is_empty() {
            match &mut self.tls {
                None => match self.socket.write(&self.chunk[self.written..])? {
                    0 => return Err(io::ErrorKind::WriteZero.into()),
                    written => self.written += written,
                },
                Some(session) => {
                    // `begin_chunk` has already passed the chunk to the TLS session, which tracks
                    // how much of it is written.
                    while session.wants_write() {
                        session.write_tls(&mut self.socket)?;
                    }
                    self.written = self.chunk.len();
                }
            }

            while self.ends.front().is_some_and(|end| *end <= self.written) {
                self.ends.pop_front();
                *lines = split_line(lines).1;
            }
        }

        Ok(())
    }

    /// Fills `chunk` with as many of `lines` as fit, but at least one. With TLS, also passes the
    /// chunk to the session for encryption.
    fn begin_chunk(&mut self, head: &[u8], mut lines: &[u8]) -> io::Result<()> {
        self.chunk.clear();
        self.written = 0;

        while !lines.is_empty() {
            let (line, rest) = split_line(lines);
            let length = head.len() + line.len();
            // The length prefix takes at most 20 digits and a space.
            if !self.ends.is_empty() && self.chunk.len() + 21 + length > CHUNK_BYTES {
                break;
            }

            write!(self.chunk, "{length} ")?;
            self.chunk.extend_from_slice(head);
            self.chunk.extend_from_slice(line);
            self.ends.push_back(self.chunk.len());
            lines = rest;
        }

        match &mut self.tls {
            Some(session) => session.writer().write_all(&self.chunk),
            None => Ok(()),
        }
    }

    fn is_closed_by_server(&mut self) -> io::Result<bool> {
        if let Some(error) = self.socket.take_error()? {
            return Err(error);
        }

        // A close only shows as the end of the input, so read what has arrived, without waiting.
        self.socket.set_nonblocking(true)?;
        let is_closed = self.discard_input();
        self.socket.set_nonblocking(false)?;
        is_closed
    }

    /// Reads and discards data from the server. Returns whether the server has closed the
    /// connection.
    fn discard_input(&mut self) -> io::Result<bool> {
        let mut ignored = [0; 1024];
        for _ in 0..READS_MAX {
            let read = match &mut self.tls {
                None => self.socket.read(&mut ignored),
                Some(session) => session.read_tls(&mut self.socket),
            };
            match read {
                Ok(0) => return Ok(true),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }

            if let Some(session) = &mut self.tls {
                let state = session.process_new_packets().map_err(io::Error::other)?;
                if state.peer_has_closed() {
                    return Ok(true);
                }
                // Discard the decrypted data too.
                let mut reader = session.reader();
                while reader.read(&mut ignored).is_ok_and(|bytes| bytes > 0) {}
            }
        }

        Ok(false)
    }

    fn close(mut self: Box<Self>) {
        if let Some(session) = &mut self.tls {
            session.send_close_notify();
            // Ignore the error: the connection is closed either way.
            let _ = session.write_tls(&mut self.socket);
        }

        // Read first: closing a socket with unread data resets the connection, which can discard
        // sent data.
        if self.socket.shutdown(std::net::Shutdown::Write).is_ok() {
            let _ = self.discard_input();
        }
    }
}

/// Tries `connect` with each resolved address, and returns the first success or the last error.
fn connect_to_any<T>(
    address: &str,
    security: Security,
    connect: impl Fn(SocketAddr) -> io::Result<T>,
) -> io::Result<T> {
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the server has no address");
    let (host, port) = split_address(address)?;
    for socket_address in Resolver::system().resolve_blocking(host, port, security)? {
        match connect(socket_address) {
            Ok(connected) => return Ok(connected),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

fn tls_session(address: &str, ca: Option<&Path>) -> io::Result<ClientConnection> {
    let (host, _) = split_address(address)?;
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;

    let mut session =
        ClientConnection::new(Arc::new(tls_config(ca)?), name).map_err(io::Error::other)?;
    // Remove rustls's buffer limit, which a long line can exceed. Only one chunk is buffered at a
    // time anyway.
    session.set_buffer_limit(None);
    Ok(session)
}

/// Returns a TLS configuration that trusts the certificates in the file `ca`, or the system's root
/// certificates.
fn tls_config(ca: Option<&Path>) -> io::Result<ClientConfig> {
    let roots = match ca {
        // Treat the file as secret, because it may also contain a private key.
        Some(path) => {
            let text = SecretBytes::new(std::fs::read(path)?);
            pem::certificates(text.expose()).map_err(io::Error::other)?
        }
        None => system_roots(),
    };

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier =
        TrustedServerVerifier::new(roots, Vec::new(), &provider).map_err(io::Error::other)?;

    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?;
    // rustls calls every custom verifier dangerous. This one verifies the certificate too, but also
    // accepts a server whose own certificate is one of the trusted roots.
    Ok(config
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth())
}
