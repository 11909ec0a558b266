//! A TLS test server that sends canned responses and records the requests.

#![allow(missing_docs, clippy::expect_used, reason = "all of this is test code")]

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keswick_base::identity::Identity;
use keswick_base::tasks::task;
use keswick_crypto::api_key::ApiKey;
use keswick_crypto::tls::certificate::{self, CertificateRequest};
use rustls::DistinguishedName;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// One request as it arrived.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    /// Method and target.
    pub line: String,
    /// Request line and headers, in lower case.
    pub head: String,
    pub body: String,
    /// Identity of the certificate that the client presented.
    pub identity: Identity,
}

/// Produces the response to a request. The first argument is the number of earlier requests.
type Responder = dyn Fn(usize, &Request) -> Vec<u8> + Send + Sync;

pub struct Server {
    pub address: SocketAddr,
    pub certificate: CertificateDer<'static>,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Server {
    /// Starts a server that responds to each request with the result of `responder` and then closes
    /// the connection.
    pub async fn start(
        responder: impl Fn(usize, &Request) -> Vec<u8> + Send + Sync + 'static,
    ) -> Self {
        let (certificate, config) = tls_config();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let server = Self {
            address: listener.local_addr().expect("an address"),
            certificate,
            requests: Arc::default(),
        };
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let requests = Arc::clone(&server.requests);
        let responder: Arc<Responder> = Arc::new(responder);
        task::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                let (acceptor, requests) = (acceptor.clone(), Arc::clone(&requests));
                let responder = Arc::clone(&responder);
                task::spawn(async move { serve(tcp, &acceptor, &requests, &*responder).await });
            }
        });
        server
    }

    pub fn url(&self, path: &str) -> String {
        format!("https://{}{path}", self.address)
    }

    pub fn requests(&self) -> Vec<Request> {
        self.requests.lock().expect("no panic").clone()
    }

    /// Returns the method and target of every request so far.
    pub fn request_lines(&self) -> Vec<String> {
        self.requests()
            .into_iter()
            .map(|request| request.line)
            .collect()
    }
}

/// Builds an HTTP/1.1 response.
pub fn http_response(status: u16, content_type: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!(
        "HTTP/1.1 {status} X\r\nContent-Type: {content_type}\r\nContent-Length: {length}\r\n\
         Connection: close\r\n\r\n{body}"
    )
    .into_bytes()
}

pub fn json(status: u16, body: &str) -> Vec<u8> {
    http_response(status, "application/json", body)
}

pub fn redirect(status: u16, location: &str) -> Vec<u8> {
    format!(
        "HTTP/1.1 {status} X\r\nLocation: {location}\r\nContent-Length: 0\r\nConnection: close\r\n\
         \r\n"
    )
    .into_bytes()
}

async fn serve(
    tcp: TcpStream,
    acceptor: &TlsAcceptor,
    requests: &Mutex<Vec<Request>>,
    responder: &Responder,
) {
    let Ok(mut stream) = acceptor.accept(tcp).await else {
        return; // The client rejected the server's certificate.
    };
    let Some(request) = read_request(&mut stream).await else {
        return;
    };
    let count = {
        let mut requests = requests.lock().expect("no panic");
        requests.push(request.clone());
        requests.len() - 1
    };
    let response = responder(count, &request);
    // Ignore errors: the client may have disconnected.
    let _ = stream.write_all(&response).await;
    let _ = stream.shutdown().await;
}

async fn read_request(stream: &mut TlsStream<TcpStream>) -> Option<Request> {
    let mut text = Vec::new();
    let head_end = loop {
        if let Some(at) = text.windows(4).position(|window| window == b"\r\n\r\n") {
            break at + 4;
        }
        if stream.read_buf(&mut text).await.ok()? == 0 {
            return None;
        }
    };
    let head = String::from_utf8(text[..head_end].to_vec())
        .ok()?
        .to_ascii_lowercase();

    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok())
        .unwrap_or(0);
    while text.len() < head_end + length {
        if stream.read_buf(&mut text).await.ok()? == 0 {
            return None;
        }
    }

    let request_text = String::from_utf8(text.clone()).ok()?;
    let line = request_text
        .lines()
        .next()?
        .trim_end_matches(" HTTP/1.1")
        .to_owned();
    let certificates = stream.get_ref().1.peer_certificates();
    let identity = match certificates.and_then(|chain| chain.first()) {
        Some(leaf) => certificate::identity_of(leaf).ok()?,
        None => Identity::unknown(),
    };

    Some(Request {
        line,
        head,
        body: String::from_utf8(text[head_end..].to_vec()).ok()?,
        identity,
    })
}

fn tls_config() -> (CertificateDer<'static>, rustls::ServerConfig) {
    let key = ApiKey::generate().expect("a key");
    let request = CertificateRequest {
        common_name: Some("server"),
        dns: &["localhost".to_owned()],
        ips: &[[127, 0, 0, 1].into()],
        not_after: Duration::from_secs(3600),
        server_auth: true,
    };
    let certificate = certificate::self_signed(&key, &request).expect("a certificate");
    let pkcs8 = PrivatePkcs8KeyDer::from(key.to_pkcs8_der().expose().to_vec());
    let config =
        rustls::ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_client_cert_verifier(Arc::new(AcceptAnyClient::new()))
            .with_single_cert(vec![certificate.clone()], PrivateKeyDer::Pkcs8(pkcs8))
            .expect("a configuration");
    (certificate, config)
}

/// Client verifier that requests a certificate from a CA that no client uses, but accepts any
/// certificate.
#[derive(Debug)]
struct AcceptAnyClient {
    hints: Vec<DistinguishedName>,
}

impl AcceptAnyClient {
    fn new() -> Self {
        // DER encoding of the name "CN=x".
        let name = [
            0x30, 0x0c, 0x31, 0x0a, 0x30, 0x08, 6, 3, 0x55, 4, 3, 0x0c, 1, b'x',
        ];
        let hints = vec![DistinguishedName::from(name.to_vec())];
        Self { hints }
    }
}

impl ClientCertVerifier for AcceptAnyClient {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    keswick_crypto::standard_signature_methods!();
}
