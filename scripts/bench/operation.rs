//! The measured operations and their pre-encoded requests.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use http::Request;
use http::header::CONTENT_TYPE;
use keswick_wire::{request, response};

use crate::client::Http1;
use crate::{Failure, KEY_NAME};

/// A typical context that an object store binds to a data key: the object's location.
const CONTEXT: &[u8] = br#"{"bench-bucket":"bench-bucket/path/to/object-0001"}"#;

/// Message to encrypt or authenticate. It has the size of a data key.
const MESSAGE: [u8; 32] = [0x5a; 32];

/// An operation with a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Operation {
    Decrypt,
    Generate,
    Encrypt,
    Hmac,
}

impl Operation {
    pub(crate) const ALL: [Self; 4] = [Self::Decrypt, Self::Generate, Self::Encrypt, Self::Hmac];

    /// The operations that an object store uses: decrypt to read an object, generate to write one.
    pub(crate) const DEFAULT: [Self; 2] = [Self::Decrypt, Self::Generate];

    /// Returns the operation's name in the API path.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Decrypt => "decrypt",
            Self::Generate => "generate",
            Self::Encrypt => "encrypt",
            Self::Hmac => "hmac",
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// One request, pre-encoded for both HTTP/1.1 and HTTP/2.
pub(crate) struct EncodedRequest {
    /// Head and body for HTTP/1.1.
    pub(crate) http1: Vec<u8>,
    /// Head for HTTP/2. It has no content length, like a streamed request of Go's client.
    pub(crate) http2: Request<()>,
    /// Body for HTTP/2.
    pub(crate) body: Bytes,
}

/// Request body and response size of each operation.
pub(crate) struct OperationPayloads(Vec<(Operation, Vec<u8>, usize)>);

impl OperationPayloads {
    /// Creates the key, and runs each operation once to learn its response size.
    pub(crate) async fn prepare(server: &mut Http1) -> Result<Self, Failure> {
        let create = http1_request("POST", &format!("/v1/key/create/{KEY_NAME}"), b"");
        server.exchange(&create).await?.expect_ok()?;
        let encrypt = request::encrypt(&MESSAGE, CONTEXT);
        let answer = response_to(server, Operation::Encrypt, &encrypt).await?;
        let ciphertext = response::parse_ciphertext(&answer)?;
        let mut requests = Vec::with_capacity(4);
        for (operation, body) in [
            (Operation::Decrypt, request::decrypt(&ciphertext, CONTEXT)),
            (Operation::Generate, request::generate(CONTEXT)),
            (Operation::Encrypt, encrypt),
            (Operation::Hmac, request::hmac(&MESSAGE)),
        ] {
            let answer = response_to(server, operation, &body).await?;
            requests.push((operation, body, answer.len()));
        }
        Ok(Self(requests))
    }

    /// Checks that the responses of `server` have the sizes that `prepare` recorded.
    pub(crate) async fn check(&self, server: &mut Http1) -> Result<(), Failure> {
        for (operation, body, size) in &self.0 {
            let answer = response_to(server, *operation, body).await?;
            if answer.len() != *size {
                let found = answer.len();
                return Err(format!("{operation}: {found} bytes instead of {size}").into());
            }
        }
        Ok(())
    }

    /// Returns the size of each operation's response body, in bytes.
    pub(crate) fn response_sizes(&self) -> impl Iterator<Item = (Operation, usize)> {
        self.0
            .iter()
            .map(|(operation, _, size)| (*operation, *size))
    }

    /// Returns the encoded request for `operation`.
    pub(crate) fn encoded_request(
        &self,
        operation: Operation,
    ) -> Result<Arc<EncodedRequest>, Failure> {
        let (_, body, _) = self
            .0
            .iter()
            .find(|(candidate, _, _)| *candidate == operation)
            .ok_or("no request for this operation")?;
        let path = path(operation);
        let http2 = Request::post(format!("https://localhost{path}"))
            .header(CONTENT_TYPE, "application/json")
            .body(())?;
        Ok(Arc::new(EncodedRequest {
            http1: http1_request("POST", &path, body),
            http2,
            body: Bytes::from(body.clone()),
        }))
    }
}

async fn response_to(
    server: &mut Http1,
    operation: Operation,
    body: &[u8],
) -> Result<Vec<u8>, Failure> {
    let request = http1_request("POST", &path(operation), body);
    let reply = server.exchange(&request).await?;
    reply
        .expect_ok()
        .map_err(|error| format!("{operation}: {error}"))?;
    Ok(reply.body.to_vec())
}

fn path(operation: Operation) -> String {
    format!("/v1/key/{operation}/{KEY_NAME}")
}

/// Encodes an HTTP/1.1 request.
pub(crate) fn http1_request(method: &str, path: &str, body: &[u8]) -> Vec<u8> {
    let length = body.len();
    let mut request = format!(
        "{method} {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
         content-length: {length}\r\n\r\n"
    )
    .into_bytes();
    request.extend_from_slice(body);
    request
}
