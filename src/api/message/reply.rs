//! HTTP responses, independent of the HTTP version.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use futures_util::{StreamExt as _, stream};
use keswick_base::secret::SecretBytes;

/// An HTTP response.
pub struct Reply {
    /// HTTP status.
    pub status: u16,
    /// `Content-Type`, if there is one.
    pub content_type: Option<&'static str>,
    /// Additional headers.
    pub headers: Vec<(&'static str, String)>,
    /// Response body.
    pub body: ReplyBody,
    /// Whether an HTTP/1 connection must be closed after this response.
    pub close: bool,
}

/// The body of a response.
pub enum ReplyBody {
    /// No body.
    Empty,
    /// A body that is completely in memory.
    Bytes(Bytes),
    /// A body that is streamed in chunks until the server or the client ends it.
    Stream(StreamBody),
}

/// Error that aborts a streamed response, so that the client doesn't mistake the partial body for a
/// complete one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("response is incomplete")]
pub struct StreamAborted;

/// The chunks of a streamed response.
pub struct StreamBody(Pin<Box<dyn Stream<Item = Result<Bytes, StreamAborted>> + Send>>);

impl StreamBody {
    /// Creates a body from `chunks`. A [`StreamAborted`] error aborts the connection, or the HTTP/2
    /// stream.
    pub fn new(chunks: impl Stream<Item = Result<Bytes, StreamAborted>> + Send + 'static) -> Self {
        Self(Box::pin(chunks))
    }

    /// Returns this body, which is aborted if it has not ended after `limit`.
    pub(crate) fn aborted_after(self, limit: Duration) -> Self {
        let timer = Box::pin(tokio::time::sleep(limit));
        Self::new(stream::unfold(
            (self, timer),
            async |(mut body, mut timer)| {
                let chunk = tokio::select! {
                    biased;
                    () = &mut timer => Err(StreamAborted),
                    chunk = body.next() => chunk?,
                };
                Some((chunk, (body, timer)))
            },
        ))
    }
}

impl Stream for StreamBody {
    type Item = Result<Bytes, StreamAborted>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(context)
    }
}

impl Reply {
    /// Creates a 200 response without a body.
    pub fn empty() -> Self {
        Self {
            status: 200,
            content_type: None,
            headers: Vec::new(),
            body: ReplyBody::Empty,
            close: false,
        }
    }

    /// Creates a 200 response with a JSON body.
    pub fn json(body: Vec<u8>) -> Self {
        Self::with_content_type("application/json", Bytes::from(body))
    }

    /// Creates a 200 response whose JSON body contains key material. The body is wiped from memory
    /// after sending.
    pub(crate) fn secret_json(body: SecretBytes) -> Self {
        Self::with_content_type("application/json", Bytes::from_owner(body))
    }

    /// Creates a 200 response with a body of the given content type.
    pub(crate) fn with_content_type(content_type: &'static str, body: Bytes) -> Self {
        Self {
            content_type: Some(content_type),
            body: ReplyBody::Bytes(body),
            ..Self::empty()
        }
    }
}
