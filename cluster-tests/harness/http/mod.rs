//! A raw HTTP/1.1 client that sends exact bytes over TLS and reports how a connection ended, and
//! an HTTP/2 client. Any server certificate is accepted.

mod connection;
mod http2;
mod tls;

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use rustls::crypto::aws_lc_rs;
use rustls::pki_types::ServerName;
use rustls::sign::CertifiedKey;
use rustls::{AlertDescription, ClientConfig, SupportedCipherSuite, SupportedProtocolVersion};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

use super::clients::certs::{Credentials, RESPONSE_TIMEOUT};
pub(crate) use connection::{ChunkedLineBuffer, Connection};
use tls::{AcceptAnyServer, FixedClientCertificate};

/// Time that a server allows for a TLS handshake.
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a connection didn't deliver the expected response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionEnd {
    /// The peer closed or reset the connection.
    Closed,
    /// The peer sent a fatal TLS alert.
    Alert(AlertDescription),
    /// The connection was still open at the deadline.
    Open,
    /// The peer violated the protocol.
    Malformed(String),
}

impl fmt::Display for ConnectionEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed => f.write_str("closed"),
            Self::Open => f.write_str("open"),
            Self::Malformed(what) => write!(f, "malformed: {what}"),
            Self::Alert(alert) => write!(f, "tls-alert: {}", alert_name(*alert)),
        }
    }
}

fn alert_name(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::UnknownCA => "unknown ca".to_owned(),
        other => {
            let mut name = String::new();
            for letter in format!("{other:?}").chars() {
                if letter.is_uppercase() && !name.is_empty() {
                    name.push(' ');
                }
                name.extend(letter.to_lowercase());
            }
            name
        }
    }
}

impl From<io::Error> for ConnectionEnd {
    fn from(error: io::Error) -> Self {
        let tls = error
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<rustls::Error>());
        match tls {
            Some(rustls::Error::AlertReceived(alert)) => Self::Alert(*alert),
            Some(other) => Self::Malformed(other.to_string()),
            None => Self::Closed,
        }
    }
}

/// Port, credentials and TLS settings for connecting to a server.
#[derive(Clone)]
pub(crate) struct ClientSettings {
    pub(crate) port: u16,
    pub(crate) credentials: Option<Arc<Credentials>>,
    pub(crate) alpn: Vec<&'static str>,
    pub(crate) versions: Vec<&'static SupportedProtocolVersion>,
    /// Cipher suites to offer. Empty means the defaults.
    pub(crate) suites: Vec<SupportedCipherSuite>,
}

impl ClientSettings {
    /// Returns settings for HTTP/1.1 without a client certificate.
    pub(crate) fn anonymous(port: u16) -> Self {
        Self {
            port,
            credentials: None,
            alpn: vec!["http/1.1"],
            versions: vec![&rustls::version::TLS13, &rustls::version::TLS12],
            suites: Vec::new(),
        }
    }

    /// Returns settings for HTTP/1.1 with `credentials`.
    pub(crate) fn with(port: u16, credentials: Arc<Credentials>) -> Self {
        Self {
            credentials: Some(credentials),
            ..Self::anonymous(port)
        }
    }

    /// Returns settings for HTTP/1.1 as the test identity `name`.
    pub(crate) fn named(port: u16, name: &str) -> Self {
        Self::with(port, Credentials::named(name))
    }

    /// Offers only the ALPN protocols `alpn`.
    pub(crate) fn alpn(mut self, alpn: &[&'static str]) -> Self {
        self.alpn = alpn.to_vec();
        self
    }

    /// Offers only TLS 1.2.
    pub(crate) fn tls12(mut self) -> Self {
        self.versions = vec![&rustls::version::TLS12];
        self
    }

    fn config(&self, hints_seen: &Arc<AtomicBool>) -> ClientConfig {
        let mut provider = aws_lc_rs::default_provider();
        if !self.suites.is_empty() {
            provider.cipher_suites = self.suites.clone();
        }
        let provider = Arc::new(provider);

        let presented = self.credentials.as_ref().map(|credentials| {
            let key = provider
                .key_provider
                .load_private_key(credentials.key.clone_key())
                .expect("client key");
            Arc::new(CertifiedKey::new(credentials.chain.clone(), key))
        });

        let mut config = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&self.versions)
            .expect("TLS versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptAnyServer(provider)))
            .with_client_cert_resolver(Arc::new(FixedClientCertificate {
                key: presented,
                hints_seen: Arc::clone(hints_seen),
            }));
        config.alpn_protocols = self
            .alpn
            .iter()
            .map(|name| name.as_bytes().to_vec())
            .collect();
        config.resumption = rustls::client::Resumption::disabled();
        config
    }

    /// Connects and performs the TLS handshake.
    pub(crate) async fn connect(&self) -> Result<Connection, ConnectionEnd> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.port));
        let hints_seen = Arc::new(AtomicBool::new(false));
        let connector = TlsConnector::from(Arc::new(self.config(&hints_seen)));
        let shake = async {
            loop {
                let began = Instant::now();
                let tcp = TcpStream::connect(address).await?;
                tcp.set_nodelay(true)?;
                let name = ServerName::try_from("127.0.0.1").expect("name");
                let stream = connector.connect(name, tcp).await;
                // A server's first handshake seeds its random number generator. On a slow machine, the server's timer can
                // end that handshake, even after it has succeeded for the client.
                if began.elapsed() < TLS_HANDSHAKE_TIMEOUT / 2 {
                    return stream;
                }
            }
        };
        match timeout(RESPONSE_TIMEOUT, shake).await {
            Ok(stream) => Ok(Connection::new(stream?, hints_seen)),
            Err(_) => Err(ConnectionEnd::Open),
        }
    }

    /// Sends one HTTP/1.1 request on a new connection.
    pub(crate) async fn request(&self, request: &Request) -> Result<Response, ConnectionEnd> {
        if request.expect_continue {
            return self.connect().await?.exchange(request).await;
        }
        // Encode first: on a busy machine, copying a large body takes longer than the server waits for the head.
        let bytes = request.encode();
        let mut connection = self.connect().await?;
        let (head_only, deadline) = (request.method == "HEAD", Instant::now() + request.timeout);
        connection.send_and_read(&bytes, head_only, deadline).await
    }

    /// Sends `GET path` on a new connection.
    pub(crate) async fn get(&self, path: &str) -> Result<Response, ConnectionEnd> {
        self.request(&Request::new("GET", path)).await
    }

    /// Sends one HTTP/2 request on a new connection.
    pub(crate) async fn h2_request(&self, request: &Request) -> Result<Response, ConnectionEnd> {
        let connection = self.clone().alpn(&["h2"]).connect().await?;
        timeout(
            RESPONSE_TIMEOUT,
            http2::exchange(connection.stream, request),
        )
        .await
        .unwrap_or(Err(ConnectionEnd::Open))
    }
}

/// An HTTP request.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) method: String,
    pub(crate) path: String,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Option<Vec<u8>>,
    /// Whether to send the body chunked, without `Content-Length`.
    pub(crate) chunked: bool,
    /// Whether to send `Expect: 100-continue` and wait before sending the body.
    pub(crate) expect_continue: bool,
    /// Time to wait for the response over HTTP/1.1.
    pub(crate) timeout: Duration,
}

impl Request {
    pub(crate) fn new(method: &str, path: &str) -> Self {
        Self {
            method: method.to_owned(),
            path: path.to_owned(),
            headers: Vec::new(),
            body: None,
            chunked: false,
            expect_continue: false,
            timeout: RESPONSE_TIMEOUT,
        }
    }

    pub(crate) fn body(mut self, body: impl Into<Vec<u8>>) -> Self {
        self.body = Some(body.into());
        self
    }

    pub(crate) fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    fn head(&self) -> Vec<u8> {
        let mut head = format!(
            "{} {} HTTP/1.1\r\nHost: 127.0.0.1\r\n",
            self.method, self.path
        );
        for (name, value) in &self.headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        match &self.body {
            Some(_) if self.chunked => head.push_str("Transfer-Encoding: chunked\r\n"),
            Some(body) => head.push_str(&format!("Content-Length: {}\r\n", body.len())),
            None => {}
        }
        if self.expect_continue {
            head.push_str("Expect: 100-continue\r\n");
        }
        head.push_str("\r\n");
        head.into_bytes()
    }

    /// Returns the head and the body as they are sent.
    pub(crate) fn encode(&self) -> Vec<u8> {
        [self.head(), self.framed_body()].concat()
    }

    fn framed_body(&self) -> Vec<u8> {
        match &self.body {
            None => Vec::new(),
            Some(body) if !self.chunked => body.clone(),
            Some(body) => {
                let mut framed = Vec::new();
                for chunk in body.chunks(16 * 1024) {
                    framed.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
                    framed.extend_from_slice(chunk);
                    framed.extend_from_slice(b"\r\n");
                }
                framed.extend_from_slice(b"0\r\n\r\n");
                framed
            }
        }
    }
}

/// An HTTP response. Header names are lower case.
#[derive(Clone, Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Response {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Parses the body as JSON. Returns `null` if it is not valid JSON.
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}
