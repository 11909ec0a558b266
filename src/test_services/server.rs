//! Small HTTP/1.1 test server that can inject network and service faults. Each fake service is a
//! function from [`FakeRequest`] to [`FakeResponse`].

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio_rustls::TlsAcceptor;

/// A request as the server received it.
#[derive(Clone, Debug)]
pub struct FakeRequest {
    pub method: String,
    /// Percent-encoded path, without the query.
    pub path: String,
    /// Query string, without the question mark.
    pub query: String,
    /// Headers, with lower-case names.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl FakeRequest {
    /// Returns the value of the header `name`, which must be in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    /// Parses the body as JSON. Returns `null` if it is not valid JSON.
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// Returns whether the body is empty, or has the content type `expected`.
    pub fn has_content_type(&self, expected: &str) -> bool {
        self.body.is_empty() || self.header("content-type") == Some(expected)
    }

    /// Returns whether an AWS signature covers all headers that the AWS SDKs sign.
    pub fn signs_aws_headers(&self) -> bool {
        let authorization = self.header("authorization").unwrap_or_default();
        let signed = authorization
            .split(',')
            .find_map(|field| field.trim().strip_prefix("SignedHeaders="));
        let signed_names: Vec<&str> = signed.unwrap_or_default().split(';').collect();
        let must_be_signed = |name: &str| {
            name.starts_with("x-amz-")
                || matches!(name, "host" | "content-type" | "content-md5" | "range")
        };
        self.headers
            .iter()
            .filter(|(name, _)| must_be_signed(name))
            .all(|(name, _)| signed_names.contains(&name.as_str()))
    }

    /// Returns the value of the query parameter `name`, without percent-decoding.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.query
            .split('&')
            .filter_map(|pair| pair.split_once('='))
            .find(|(key, _)| *key == name)
            .map(|(_, value)| value)
    }
}

/// A response of the fake server.
#[derive(Clone, Debug)]
pub struct FakeResponse {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl FakeResponse {
    /// Creates a response without a body.
    pub fn empty(status: u16) -> Self {
        Self {
            status,
            headers: Vec::new(),
            body: Vec::new(),
        }
    }

    /// Creates a response with a JSON body.
    pub fn json(status: u16, body: &serde_json::Value) -> Self {
        Self {
            body: body.to_string().into_bytes(),
            ..Self::empty(status)
        }
        .header("Content-Type", "application/json")
    }

    /// Creates a response with the body `text`, and no content type.
    pub fn text(status: u16, text: &str) -> Self {
        Self {
            body: text.into(),
            ..Self::empty(status)
        }
    }

    /// Adds a header.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }
}

/// A fault that the server injects instead of responding normally.
#[derive(Clone, Debug)]
pub enum Fault {
    /// Sends this response without handling the request.
    Answer(FakeResponse),
    /// Handles the request, and responds after this delay.
    Delay(Duration),
    /// Neither handles the request nor responds, and keeps the connection open. The client sees a
    /// half-open connection.
    Hang,
    /// Handles the request but never responds.
    HangAfter,
    /// Resets the connection without handling the request.
    Reset,
    /// Handles the request, then resets the connection.
    ResetAfter,
    /// Handles the request, sends half of the response body and closes the connection.
    Truncate,
}

type Handler = dyn Fn(&FakeRequest) -> FakeResponse + Send + Sync;
type Filter = dyn Fn(&FakeRequest) -> bool + Send + Sync;

/// The queued faults of a server, and its record of requests and connections.
struct Script {
    faults: VecDeque<(Arc<Filter>, Fault)>,
    log: Vec<String>,
    connections: usize,
    in_flight: usize,
    peak_in_flight: usize,
}

/// Guard that counts a request as in flight.
struct InFlightGuard<'a>(&'a Mutex<Script>);

impl<'a> InFlightGuard<'a> {
    fn begin(script: &'a Mutex<Script>) -> Self {
        let mut locked = script.lock();
        locked.in_flight += 1;
        locked.peak_in_flight = locked.peak_in_flight.max(locked.in_flight);
        Self(script)
    }
}

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        self.0.lock().in_flight -= 1;
    }
}

/// Sockets that reserve the ports of recently stopped servers, so that a late client can't reach
/// another test's server there.
static STOPPED_SERVER_SOCKETS: Mutex<VecDeque<TcpSocket>> = Mutex::new(VecDeque::new());

/// Maximum number of sockets in `STOPPED_SERVER_SOCKETS`. Each uses a file descriptor.
const STOPPED_SERVER_SOCKETS_MAX: usize = 64;

/// A running fake server. Dropping it stops the server and closes its connections.
pub struct FakeServer {
    address: SocketAddr,
    /// Socket that reserves the address, if this server chose the address itself.
    reservation: Option<TcpSocket>,
    scheme: &'static str,
    script: Arc<Mutex<Script>>,
    acceptor: AbortHandle,
}

impl FakeServer {
    /// Starts a server on a free local port that responds with `handler`.
    pub fn start(handler: impl Fn(&FakeRequest) -> FakeResponse + Send + Sync + 'static) -> Self {
        Self::start_on_free_port(None, Arc::new(handler))
    }

    /// Starts a TLS server on a free local port that responds with `handler`.
    pub fn start_tls(
        tls: rustls::ServerConfig,
        handler: impl Fn(&FakeRequest) -> FakeResponse + Send + Sync + 'static,
    ) -> Self {
        let tls = TlsAcceptor::from(Arc::new(tls));
        Self::start_on_free_port(Some(tls), Arc::new(handler))
    }

    fn start_on_free_port(tls: Option<TlsAcceptor>, handler: Arc<Handler>) -> Self {
        let (reservation, address) = Self::reserve_address();
        let mut server = Self::start_at(address, tls, handler);
        server.reservation = Some(reservation);
        server
    }

    /// Reserves an address for [`Self::start_at`]. Until the socket is dropped, the port is not
    /// assigned to another test, even while no server listens on it.
    pub fn reserve_address() -> (TcpSocket, SocketAddr) {
        let socket = bind((Ipv4Addr::LOCALHOST, 0).into());
        let address = socket.local_addr().expect("an address");
        (socket, address)
    }

    /// Starts a server on `address`, such as the address of a stopped server.
    pub fn start_at(address: SocketAddr, tls: Option<TlsAcceptor>, handler: Arc<Handler>) -> Self {
        let listener = bind(address).listen(1024).expect("a listener");
        let address = listener.local_addr().expect("an address");
        let script = Arc::new(Mutex::new(Script {
            faults: VecDeque::new(),
            log: Vec::new(),
            connections: 0,
            in_flight: 0,
            peak_in_flight: 0,
        }));
        let scheme = if tls.is_some() { "https" } else { "http" };
        let accept_task = accept(listener, tls, handler, Arc::clone(&script));
        Self {
            address,
            reservation: None,
            scheme,
            script,
            acceptor: tokio::spawn(accept_task).abort_handle(),
        }
    }

    /// Returns the listen address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the base URL, without a trailing slash. Only a TLS server uses the name `localhost`,
    /// which its certificate needs. Other servers avoid the DNS lookup: it runs on another thread,
    /// and the paused clock of a test would advance in the meantime.
    pub fn url(&self) -> String {
        match self.scheme {
            "http" => format!("http://{}", self.address),
            scheme => format!("{scheme}://localhost:{}", self.address.port()),
        }
    }

    /// Queues `fault` for the next `times` requests, after any faults that are already queued.
    pub fn inject(&self, fault: &Fault, times: usize) {
        self.inject_for(|_| true, fault, times);
    }

    /// Queues `fault` for the next `times` requests that match `filter`.
    pub fn inject_for(
        &self,
        filter: impl Fn(&FakeRequest) -> bool + Send + Sync + 'static,
        fault: &Fault,
        times: usize,
    ) {
        let filter: Arc<Filter> = Arc::new(filter);
        let faults = (0..times).map(|_| (Arc::clone(&filter), fault.clone()));
        self.script.lock().faults.extend(faults);
    }

    /// Clears the queued faults.
    pub fn clear_faults(&self) {
        self.script.lock().faults.clear();
    }

    /// Returns the method, path and query of all requests so far, in order of arrival.
    pub fn log(&self) -> Vec<String> {
        self.script.lock().log.clone()
    }

    /// Returns the number of entries in [`Self::log`] that begin with `start`.
    pub fn count(&self, start: &str) -> usize {
        let script = self.script.lock();
        script
            .log
            .iter()
            .filter(|line| line.starts_with(start))
            .count()
    }

    /// Returns the peak number of concurrent requests.
    pub fn peak_in_flight(&self) -> usize {
        self.script.lock().peak_in_flight
    }

    /// Returns the number of accepted connections.
    pub fn connections(&self) -> usize {
        self.script.lock().connections
    }
}

impl Drop for FakeServer {
    fn drop(&mut self) {
        self.acceptor.abort();
        let mut sockets = STOPPED_SERVER_SOCKETS.lock();
        sockets.extend(self.reservation.take());
        if sockets.len() > STOPPED_SERVER_SOCKETS_MAX {
            sockets.pop_front();
        }
    }
}

/// Binds a socket without listening. With `SO_REUSEADDR`, several such sockets can share an address
/// until one listens.
fn bind(address: SocketAddr) -> TcpSocket {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).expect("reusable");
    socket.bind(address).expect("a free port");
    socket
}

async fn accept(
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    handler: Arc<Handler>,
    script: Arc<Mutex<Script>>,
) {
    // Dropping the set aborts all connection tasks.
    let mut connections = JoinSet::new();
    while let Ok((socket, _)) = listener.accept().await {
        script.lock().connections += 1;
        let (tls, handler, script) = (tls.clone(), Arc::clone(&handler), Arc::clone(&script));
        connections.spawn(async move {
            let _ = socket.set_nodelay(true);
            let _ = match tls {
                None => serve(socket, &*handler, &script).await,
                Some(tls) => match tls.accept(socket).await {
                    Ok(stream) => serve(stream, &*handler, &script).await,
                    Err(error) => Err(error),
                },
            };
        });
    }
}

/// A connection that can be reset.
trait Resettable {
    /// Makes the next close of the connection send a TCP reset.
    fn reset(&self) -> io::Result<()>;
}

impl Resettable for TcpStream {
    fn reset(&self) -> io::Result<()> {
        socket2::SockRef::from(self).set_linger(Some(Duration::ZERO))
    }
}

impl Resettable for tokio_rustls::server::TlsStream<TcpStream> {
    fn reset(&self) -> io::Result<()> {
        socket2::SockRef::from(self.get_ref().0).set_linger(Some(Duration::ZERO))
    }
}

/// Serves one connection until the client or a fault ends it.
async fn serve<S: AsyncRead + AsyncWrite + Resettable + Unpin>(
    mut stream: S,
    handler: &Handler,
    script: &Mutex<Script>,
) -> io::Result<()> {
    let mut unread = Vec::new();
    while let Some(request) = read_request(&mut stream, &mut unread).await? {
        let guard = InFlightGuard::begin(script);
        let fault = next_fault(script, &request);

        // These faults keep the request from reaching the handler.
        match fault {
            Some(Fault::Answer(response)) => {
                drop(guard);
                write(&mut stream, &response, usize::MAX).await?;
                continue;
            }
            Some(Fault::Hang) => std::future::pending().await,
            Some(Fault::Reset) => return stream.reset(),
            _ => {}
        }

        let response = handler(&request);

        // These faults affect only the response: the request has taken effect.
        match fault {
            Some(Fault::HangAfter) => std::future::pending().await,
            Some(Fault::ResetAfter) => return stream.reset(),
            Some(Fault::Truncate) => {
                write(&mut stream, &response, response.body.len() / 2).await?;
                return stream.shutdown().await;
            }
            Some(Fault::Delay(time)) => tokio::time::sleep(time).await,
            _ => {}
        }
        // Stop counting the request before the client can see the response and send the next one.
        drop(guard);
        write(&mut stream, &response, usize::MAX).await?;
    }
    Ok(())
}

/// Logs `request`, and takes the first queued fault whose filter matches it, if any.
fn next_fault(script: &Mutex<Script>, request: &FakeRequest) -> Option<Fault> {
    let mut script = script.lock();
    let question_mark = if request.query.is_empty() { "" } else { "?" };
    let line = format!(
        "{} {}{question_mark}{}",
        request.method, request.path, request.query
    );
    script.log.push(line);
    let index = script
        .faults
        .iter()
        .position(|(filter, _)| filter(request))?;
    script.faults.remove(index).map(|(_, fault)| fault)
}

/// Reads the next request. Returns `None` if the client closed the connection.
async fn read_request(
    stream: &mut (impl AsyncRead + Unpin),
    unread: &mut Vec<u8>,
) -> io::Result<Option<FakeRequest>> {
    let end = loop {
        // An empty line ends the headers.
        if let Some(index) = unread.windows(4).position(|window| window == b"\r\n\r\n") {
            break index + 4;
        }
        if stream.read_buf(unread).await? == 0 {
            return Ok(None);
        }
    };
    let head = String::from_utf8_lossy(&unread[..end]).into_owned();
    unread.drain(..end);

    let mut lines = head.split("\r\n");
    let mut words = lines.next().unwrap_or_default().split(' ');
    let method = words.next().unwrap_or_default().to_owned();
    let target = words.next().unwrap_or_default();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let headers: Vec<(String, String)> = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_lowercase(), value.trim().to_owned()))
        .collect();
    let mut request = FakeRequest {
        method,
        path: path.to_owned(),
        query: query.to_owned(),
        headers,
        body: Vec::new(),
    };

    let length: usize = request
        .header("content-length")
        .and_then(|length| length.parse().ok())
        .unwrap_or(0);
    while unread.len() < length {
        if stream.read_buf(unread).await? == 0 {
            return Ok(None);
        }
    }
    request.body = unread.drain(..length).collect();
    Ok(Some(request))
}

/// Writes `response`, with no more than `body_max` bytes of its body.
async fn write(
    stream: &mut (impl AsyncWrite + Unpin),
    response: &FakeResponse,
    body_max: usize,
) -> io::Result<()> {
    let mut bytes = format!("HTTP/1.1 {} Fake\r\n", response.status).into_bytes();
    for (name, value) in &response.headers {
        bytes.extend(format!("{name}: {value}\r\n").bytes());
    }
    if response.status != 204 {
        bytes.extend(format!("Content-Length: {}\r\n", response.body.len()).bytes());
    }
    bytes.extend(b"\r\n");
    bytes.extend(&response.body[..response.body.len().min(body_max)]);
    stream.write_all(&bytes).await?;
    stream.flush().await
}
