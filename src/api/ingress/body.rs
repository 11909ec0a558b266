//! Receives request bodies. Each body has a size limit and a timeout. Reading stops early only if
//! the body exceeds one of them, or the client aborts it. If the server has no memory even for the
//! request itself, the body is not read at all.
//!
//! A request reserves memory for its body from a shared budget, depending on the size:
//!
//! * A *tiny* body (up to [`TINY_BODY_BYTES_MAX`]) fits into what every request reserves anyway.
//! * A *small* body (up to [`SMALL_BODY_BYTES_MAX`]) reserves memory chunk by chunk.
//! * A *large* body reserves memory for its whole declared length at once, and may wait for that
//!   memory. Without a declared length, it is treated like a small one.
//!
//! Every body is read before the response is sent, on every route and for every outcome. Only an
//! authorized request has its body kept. The exceptions are a body that decides the permission
//! (`aws::receive`, `transit::verify_route`), and the few bytes that identify a starting MinIO
//! (`request::object_store_start`).

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use keswick_base::limits::SMALL_BODY_BYTES_MAX;

use super::memory::{Reservation, TINY_BODY_BYTES_MAX};
use crate::request::deadline::with_lazy_timeout;
use crate::{Body, BodyReceiver};

/// Maximum number of bytes that are read and discarded for a route that takes no body.
const IGNORED_BODY_BYTES_MAX: usize = 1_000_000;

/// A body that arrives in chunks.
pub(super) trait BodySource {
    /// Returns the next chunk, `None` at the end of the body, or an error if the rest won't arrive.
    fn next_chunk(&mut self) -> impl Future<Output = Option<Result<Bytes, BodyAborted>>>;
}

/// Error for a request body whose remainder won't arrive or must not be read.
#[derive(Debug)]
pub(super) struct BodyAborted;

/// What the handler wants to receive of a request body.
#[derive(Clone, Copy)]
enum WantedBody {
    /// The body is read and discarded.
    Nothing,
    /// The body has a declared length. It is expected to have this many bytes, and must not have
    /// more.
    Declared(usize),
    /// The body has an unknown length, which must not exceed this many bytes.
    UpTo(usize),
}

/// A request body that is yet to be read.
pub(super) struct UnreadBody<'a, S> {
    source: &'a mut S,
    /// Whether the request has declared the length of the body.
    has_length: bool,
    /// Memory of the request, or `None` if the server is too overloaded to serve it.
    pub(super) reservation: Option<Reservation>,
    pub(super) progress: ReadProgress,
}

/// How far a request body has been read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadProgress {
    NotAttempted,
    /// Reading has stopped before the end of the body, so an HTTP/1 connection can't be reused.
    Incomplete,
    /// The body was read to its end.
    Finished,
}

impl<'a, S> UnreadBody<'a, S> {
    pub(super) fn new(
        source: &'a mut S,
        has_length: bool,
        reservation: Option<Reservation>,
    ) -> Self {
        Self {
            source,
            has_length,
            reservation,
            progress: ReadProgress::NotAttempted,
        }
    }
}

impl<S: BodySource> BodyReceiver for UnreadBody<'_, S> {
    async fn receive(&mut self, limit: usize, timeout: Duration) -> Body {
        self.progress = ReadProgress::Incomplete;
        let Some(reservation) = &mut self.reservation else {
            return Body::Overloaded;
        };

        // With a declared length, `limit` is also the size to expect. Callers with a high limit
        // therefore lower it to that length. The AWS KMS API doesn't: its limit is at most 256 KiB.
        let wanted = match limit {
            0 => WantedBody::Nothing,
            _ if self.has_length => WantedBody::Declared(limit),
            _ => WantedBody::UpTo(limit),
        };
        let body = {
            let reception = pin!(receive_all(self.source, wanted, reservation));
            with_lazy_timeout(timeout, reception)
                .await
                .unwrap_or(Body::TimedOut)
        };

        let is_finished = match body {
            Body::Complete(_) => true,
            // Read the rest, because most clients see a response only after they have sent their
            // whole request.
            Body::Overloaded => {
                reservation.keep_only_base();
                let rest = Box::pin(tokio::time::timeout(timeout, discard(self.source, limit)));
                matches!(rest.await, Ok(Body::Complete(_)))
            }
            Body::TooLarge | Body::Aborted | Body::TimedOut => false,
        };
        if is_finished {
            self.progress = ReadProgress::Finished;
        }

        body
    }

    fn reserve_response(&mut self, bytes: usize) -> bool {
        bytes <= TINY_BODY_BYTES_MAX
            || self
                .reservation
                .as_mut()
                .is_some_and(|memory| memory.resize(bytes))
    }
}

/// Reads a body of at most `limit` bytes without keeping it.
async fn discard(source: &mut impl BodySource, limit: usize) -> Body {
    let mut total = 0_usize;
    while let Some(chunk) = source.next_chunk().await {
        let Ok(chunk) = chunk else {
            return Body::Aborted;
        };

        total = total.saturating_add(chunk.len());
        if total > limit {
            return Body::TooLarge;
        }
    }

    Body::Complete(Bytes::new())
}

/// Reads a body, and reserves memory for it as it arrives.
async fn receive_all(
    source: &mut impl BodySource,
    wanted: WantedBody,
    memory: &mut Reservation,
) -> Body {
    let limit = match wanted {
        WantedBody::Nothing => return discard(source, IGNORED_BODY_BYTES_MAX).await,
        WantedBody::Declared(bytes) | WantedBody::UpTo(bytes) => bytes,
    };

    let mut chunks = BufferedChunks::Nothing;
    let mut total = 0_usize;
    let mut json_values = 0;
    while let Some(chunk) = source.next_chunk().await {
        let Ok(chunk) = chunk else {
            return Body::Aborted;
        };

        total = total.saturating_add(chunk.len());
        if total > limit {
            return Body::TooLarge;
        }

        // Reserve memory for all of a large body early. Otherwise concurrent bodies could all be
        // rejected halfway.
        let expected = match wanted {
            WantedBody::Declared(length) if total > SMALL_BODY_BYTES_MAX => length,
            _ => total,
        };

        if total > TINY_BODY_BYTES_MAX {
            // Parsing will need memory for each JSON value. Commas give an upper bound for their
            // number.
            json_values += memchr::memchr_iter(b',', &chunk).count();

            let mut is_reserved = memory.cover_body(expected, json_values);
            let is_large_and_incomplete = expected > total;
            if !is_reserved && is_large_and_incomplete {
                is_reserved = Box::pin(memory.wait_to_cover_body(expected, json_values)).await;
            }
            if !is_reserved {
                return Body::Overloaded;
            }
        }

        chunks.push(chunk, expected);
    }

    Body::Complete(chunks.into_bytes())
}

/// The chunks received so far. A body with a single chunk is not copied.
enum BufferedChunks {
    Nothing,
    One(Bytes),
    Many(BytesMut),
}

impl BufferedChunks {
    /// Adds `chunk` to a body that will have at least `expected` bytes.
    fn push(&mut self, chunk: Bytes, expected: usize) {
        if chunk.is_empty() {
            return;
        }

        *self = match std::mem::replace(self, Self::Nothing) {
            Self::Nothing => Self::One(chunk),
            Self::One(first) => {
                let mut bytes = BytesMut::with_capacity(expected);
                bytes.extend_from_slice(&first);
                bytes.extend_from_slice(&chunk);
                Self::Many(bytes)
            }
            Self::Many(mut bytes) => {
                bytes.reserve(expected - bytes.len());
                bytes.extend_from_slice(&chunk);
                Self::Many(bytes)
            }
        };
    }

    fn into_bytes(self) -> Bytes {
        match self {
            Self::Nothing => Bytes::new(),
            Self::One(bytes) => bytes,
            Self::Many(bytes) => bytes.freeze(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingress::memory::MemoryBudget;

    const TIMEOUT: Duration = Duration::from_secs(10);

    struct Chunks(Vec<&'static [u8]>);

    impl BodySource for Chunks {
        async fn next_chunk(&mut self) -> Option<Result<Bytes, BodyAborted>> {
            (!self.0.is_empty()).then(|| Ok(Bytes::from_static(self.0.remove(0))))
        }
    }

    struct Received {
        body: Body,
        is_finished: bool,
        _reservation: Option<Reservation>,
    }

    fn admit(memory: MemoryBudget) -> Option<Reservation> {
        memory.admit(/* head_bytes */ 0, /* is_known_client */ || true)
    }

    async fn receive(
        chunks: &mut Chunks,
        limit: usize,
        timeout: Duration,
        memory: &MemoryBudget,
    ) -> Received {
        let mut unread = UnreadBody::new(chunks, /* has_length */ true, admit(*memory));
        let body = unread.receive(limit, timeout).await;
        assert!(unread.progress != ReadProgress::NotAttempted);
        Received {
            body,
            is_finished: unread.progress == ReadProgress::Finished,
            _reservation: unread.reservation,
        }
    }

    #[tokio::test]
    async fn bodies_are_kept_up_to_the_limit() {
        let memory = MemoryBudget::new();
        let received = receive(
            &mut Chunks(vec![b"ab", b"", b"cd", b"e"]),
            5,
            TIMEOUT,
            &memory,
        )
        .await;
        assert!(received.is_finished);
        assert!(matches!(received.body, Body::Complete(body) if body == "abcde"));
        let received = receive(&mut Chunks(vec![b"ab", b"cd", b"ef"]), 5, TIMEOUT, &memory).await;
        assert!(!received.is_finished);
        assert!(matches!(received.body, Body::TooLarge));
    }

    #[tokio::test]
    async fn an_unused_body_is_drained() {
        let mut chunks = Chunks(vec![b"ab", b"cd"]);
        let received = receive(&mut chunks, 0, TIMEOUT, &MemoryBudget::new()).await;
        assert!(received.is_finished && chunks.0.is_empty());
        assert!(matches!(received.body, Body::Complete(body) if body.is_empty()));
    }

    #[tokio::test]
    async fn bodies_share_a_budget_and_a_rejected_body_is_drained() {
        static LARGE: [u8; SMALL_BODY_BYTES_MAX + 1] = [0; SMALL_BODY_BYTES_MAX + 1];
        static VALUES: [u8; 8000] = [b','; 8000];

        // Each request reserves about 4 MB: 4 bytes for each byte of its declared 1 MB, or 512
        // bytes for each of its 8000 JSON values. Large requests may use 192 MiB together, which
        // is enough for about 50 of them.
        for start in [&LARGE[..], &VALUES] {
            let (memory, mut requests) = (MemoryBudget::new(), Vec::new());
            for _ in 0..60 {
                requests.push(
                    receive(
                        &mut Chunks(vec![start, b"rest"]),
                        1_000_000,
                        TIMEOUT,
                        &memory,
                    )
                    .await,
                );
            }
            assert!(matches!(
                (&requests[40].body, &requests[59].body),
                (Body::Complete(_), Body::Overloaded)
            ));
            assert!(requests[59].is_finished);
        }
    }

    #[tokio::test]
    async fn a_body_of_unknown_length_reserves_only_what_it_needs() {
        static LARGE: [u8; 1 << 20] = [0; 1 << 20];
        let mut chunks = Chunks(vec![&LARGE, b"a", b"b"]);
        let mut unread = UnreadBody::new(
            &mut chunks,
            /* has_length */ false,
            admit(MemoryBudget::new()),
        );
        assert!(matches!(
            unread.receive(1 << 30, TIMEOUT).await,
            Body::Complete(_)
        ));
    }

    #[tokio::test]
    async fn an_aborted_body_is_not_reported_as_too_large() {
        struct Aborting;
        impl BodySource for Aborting {
            async fn next_chunk(&mut self) -> Option<Result<Bytes, BodyAborted>> {
                Some(Err(BodyAborted))
            }
        }
        let mut memory = admit(MemoryBudget::new()).expect("admitted");
        let body = receive_all(&mut Aborting, WantedBody::Declared(5), &mut memory).await;
        assert!(matches!(body, Body::Aborted));
    }
}
