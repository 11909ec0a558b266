//! Minimal HTTP clients. They must be cheap, because they share the processors with the measured server.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use h2::client::SendRequest;
use keswick_base::identity::Identity;
use keswick_base::secret::SecretString;
use keswick_crypto::api_key::ApiKey;
use keswick_crypto::tls::certificate::{self, CertificateRequest};
use keswick_crypto::tls::pem;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::Failure;
use crate::operation::EncodedRequest;

/// Initial size of the buffer for responses.
const BUFFER_BYTES: usize = 16 << 10;

/// Lifetime of the certificates, longer than any benchmark.
const LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

/// Keys and certificates of the server and the admin client.
pub(crate) struct Credentials {
    server: ApiKey,
    server_certificate: CertificateDer<'static>,
    admin: ApiKey,
    admin_certificate: CertificateDer<'static>,
}

impl Credentials {
    /// Generates new keys and certificates.
    pub(crate) fn generate() -> Result<Self, Failure> {
        let (server, admin) = (ApiKey::generate()?, ApiKey::generate()?);
        let request = CertificateRequest {
            common_name: Some("bench"),
            dns: &["localhost".to_owned()],
            ips: &[],
            not_after: LIFETIME,
            server_auth: true,
        };
        Ok(Self {
            server_certificate: certificate::self_signed(&server, &request)?,
            admin_certificate: certificate::self_signed(&admin, &request)?,
            server,
            admin,
        })
    }

    /// Returns the identity to configure as the server's admin.
    pub(crate) fn admin_identity(&self) -> Identity {
        self.admin.identity()
    }

    /// Returns the admin's API key.
    pub(crate) fn admin_key(&self) -> SecretString {
        self.admin.to_text()
    }

    /// Returns the server's certificate as PEM.
    pub(crate) fn server_certificate_pem(&self) -> String {
        pem::encode_certificate(&self.server_certificate)
    }

    /// Returns the server's private key as PEM.
    pub(crate) fn server_key_pem(&self) -> SecretString {
        pem::encode_private_key(self.server.to_pkcs8_der().expose())
    }

    fn client_config(&self, protocol: &[u8]) -> Result<Arc<ClientConfig>, Failure> {
        let mut roots = RootCertStore::empty();
        roots.add(self.server_certificate.clone())?;
        let key = PrivatePkcs8KeyDer::from(self.admin.to_pkcs8_der().expose().to_vec());
        let mut config =
            ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
                .with_safe_default_protocol_versions()?
                .with_root_certificates(roots)
                .with_client_auth_cert(
                    vec![self.admin_certificate.clone()],
                    PrivateKeyDer::Pkcs8(key),
                )?;
        config.alpn_protocols = vec![protocol.to_vec()];
        Ok(Arc::new(config))
    }
}

/// A server's address and the TLS settings for connecting to it.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) address: SocketAddr,
    http1: TlsConnector,
    http2: TlsConnector,
}

impl Target {
    pub(crate) fn new(address: SocketAddr, credentials: &Credentials) -> Result<Self, Failure> {
        Ok(Self {
            address,
            http1: TlsConnector::from(credentials.client_config(b"http/1.1")?),
            http2: TlsConnector::from(credentials.client_config(b"h2")?),
        })
    }

    /// Opens an HTTP/1.1 connection.
    pub(crate) async fn connect_http1(&self) -> Result<Http1, Failure> {
        Ok(Http1 {
            stream: self.connect(&self.http1, b"http/1.1").await?,
            buffer: vec![0; BUFFER_BYTES],
        })
    }

    /// Opens an HTTP/2 connection.
    pub(crate) async fn connect_http2(&self) -> Result<Http2, Failure> {
        let stream = self.connect(&self.http2, b"h2").await?;
        let (sender, connection) = h2::client::handshake(stream).await?;
        // The task ends when the last sender is dropped. Connection errors surface on the streams.
        tokio::spawn(connection);
        Ok(Http2(sender))
    }

    async fn connect(
        &self,
        connector: &TlsConnector,
        protocol: &[u8],
    ) -> Result<TlsStream<TcpStream>, Failure> {
        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let name = ServerName::try_from("localhost")?;
        let stream = connector.connect(name, stream).await?;
        if stream.get_ref().1.alpn_protocol() != Some(protocol) {
            return Err("the server does not speak the protocol asked for".into());
        }
        Ok(stream)
    }
}

/// An HTTP response.
pub(crate) struct Reply<'a> {
    pub(crate) status: u16,
    pub(crate) body: &'a [u8],
}

impl Reply<'_> {
    /// Returns an error unless the status is 200 or 204.
    pub(crate) fn expect_ok(&self) -> Result<(), Failure> {
        expect_ok(self.status).map_err(|error| {
            let body = String::from_utf8_lossy(self.body);
            format!("{error}: {body}").into()
        })
    }
}

fn expect_ok(status: u16) -> Result<(), Failure> {
    match status {
        200 | 204 => Ok(()),
        status => Err(format!("the server answers with status {status}").into()),
    }
}

/// An HTTP/1.1 connection, which carries one request at a time.
pub(crate) struct Http1 {
    stream: TlsStream<TcpStream>,
    buffer: Vec<u8>,
}

impl Http1 {
    /// Sends an encoded request and reads the response.
    pub(crate) async fn exchange(&mut self, request: &[u8]) -> Result<Reply<'_>, Failure> {
        self.stream.write_all(request).await?;
        self.stream.flush().await?;
        let mut filled = 0;
        let mut head: Option<Head> = None;
        loop {
            if filled == self.buffer.len() {
                self.buffer.resize(2 * filled, 0);
            }
            let read = self.stream.read(&mut self.buffer[filled..]).await?;
            if read == 0 {
                return Err("the server closed the connection".into());
            }
            filled += read;
            let received = &self.buffer[..filled];
            if head.is_none() {
                head = Head::parse(received)?;
            }
            match &head {
                // JSON contains no line breaks of this kind, so this can only be the last chunk.
                Some(head) if head.is_chunked && received.ends_with(b"\r\n0\r\n\r\n") => {
                    let body = join_chunks(&mut self.buffer[head.bytes..filled])?;
                    return Ok(Reply {
                        status: head.status,
                        body,
                    });
                }
                Some(head) if head.is_chunked => {}
                Some(head) if filled > head.end() => {
                    return Err("the server sent more than an answer".into());
                }
                Some(head) if filled == head.end() => {
                    let (status, body) = (head.status, head.bytes..filled);
                    let body = &self.buffer[body];
                    return Ok(Reply { status, body });
                }
                _ => {}
            }
        }
    }

    /// Sends a request and checks that it succeeded.
    pub(crate) async fn send(&mut self, load: &EncodedRequest) -> Result<(), Failure> {
        self.exchange(&load.http1).await?.expect_ok()
    }
}

/// Removes the framing from a complete chunked body, and returns its content.
fn join_chunks(body: &mut [u8]) -> Result<&[u8], Failure> {
    let (mut read, mut written) = (0, 0);
    while let Some(digits) = memchr::memchr(b'\r', &body[read..]) {
        let length = usize::from_str_radix(std::str::from_utf8(&body[read..read + digits])?, 16)?;
        let start = read + digits + 2;
        body.copy_within(start..start + length, written);
        (read, written) = (start + length + 2, written + length);
    }
    Ok(&body[..written])
}

/// The parsed head of a response.
struct Head {
    status: u16,
    /// Length of the head itself.
    bytes: usize,
    body_bytes: usize,
    is_chunked: bool,
}

impl Head {
    /// Parses a response head. Returns `None` if it is incomplete.
    fn parse(received: &[u8]) -> Result<Option<Self>, Failure> {
        const END: &[u8] = b"\r\n\r\n";
        let Some(at) = received.windows(END.len()).position(|bytes| bytes == END) else {
            return Ok(None);
        };

        let text = std::str::from_utf8(&received[..at])?;
        let mut lines = text.split("\r\n");
        let status: u16 = lines
            .next()
            .and_then(|line| line.split(' ').nth(1))
            .ok_or("the answer has no status")?
            .parse()?;
        let length = lines.find_map(|line| {
            let (name, value) = line.split_once(':')?;
            name.eq_ignore_ascii_case("content-length")
                .then(|| value.trim())
        });
        let is_chunked = length.is_none() && text.contains(": chunked");

        Ok(Some(Self {
            status,
            is_chunked,
            bytes: at + END.len(),
            body_bytes: match (status, length) {
                _ if is_chunked => 0,
                (204, _) => 0,
                (_, length) => length.ok_or("the answer has no length")?.parse()?,
            },
        }))
    }

    fn end(&self) -> usize {
        self.bytes + self.body_bytes
    }
}

/// An HTTP/2 connection. Each clone can have one request in flight.
#[derive(Clone)]
pub(crate) struct Http2(SendRequest<bytes::Bytes>);

impl Http2 {
    /// Sends a request and checks that it succeeded.
    pub(crate) async fn send(&mut self, load: &EncodedRequest) -> Result<(), Failure> {
        poll_fn(|context| self.0.poll_ready(context)).await?;
        let (response, mut body) = self.0.send_request(load.http2.clone(), false)?;
        body.send_data(load.body.clone(), true)?;
        let response = response.await?;
        expect_ok(response.status().as_u16())?;
        let mut body = response.into_body();
        while let Some(chunk) = body.data().await {
            let chunk = chunk?;
            body.flow_control().release_capacity(chunk.len())?;
        }
        Ok(())
    }
}
