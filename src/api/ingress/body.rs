//! Receives request bodies. Every body is read to its end before anything else is awaited, even if
//! the request fails. Each body has a size limit and a timeout, and needs a reservation of memory.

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
    async fn receive(&mut self, keep: usize, timeout: Duration) -> Body {
        self.progress = ReadProgress::Incomplete;
        let Some(reservation) = &mut self.reservation else {
            return Body::Overloaded;
        };

        let body = {
            let reception = pin!(receive_all(self.source, keep, self.has_length, reservation));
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
                let rest = Box::pin(tokio::time::timeout(timeout, discard(self.source, keep)));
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

/// Reads a body of at most `keep` bytes, and reserves memory for it as it arrives. If `keep` is 0,
/// the body is discarded.
///
/// If the request has declared its length (`has_length`), callers pass at most that length as
/// `keep`, so `keep` is also the size to expect.
async fn receive_all(
    source: &mut impl BodySource,
    keep: usize,
    has_length: bool,
    memory: &mut Reservation,
) -> Body {
    if keep == 0 {
        return discard(source, IGNORED_BODY_BYTES_MAX).await;
    }

    let mut chunks = BufferedChunks::Nothing;
    let mut total = 0_usize;
    let mut json_values = 0;
    while let Some(chunk) = source.next_chunk().await {
        let Ok(chunk) = chunk else {
            return Body::Aborted;
        };

        total = total.saturating_add(chunk.len());
        if total > keep {
            return Body::TooLarge;
        }

        // Reserve memory for all of a large body early. Otherwise concurrent bodies could all be
        // rejected halfway.
        let expected = if has_length && total > SMALL_BODY_BYTES_MAX {
            keep
        } else {
            total
        };

        // The reservation of every request already covers a tiny body.
        if total > TINY_BODY_BYTES_MAX {
            // The number of commas bounds the number of JSON values.
            json_values += memchr::memchr_iter(b',', &chunk).count();

            let mut is_covered = memory.cover_body(expected, json_values);
            // Only a large body whose rest is yet to arrive waits for memory.
            if !is_covered && expected > total {
                is_covered = Box::pin(memory.wait_to_cover_body(expected, json_values)).await;
            }
            if !is_covered {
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

    async fn receive(
        chunks: &mut Chunks,
        keep: usize,
        timeout: Duration,
        memory: &MemoryBudget,
    ) -> Received {
        let mut unread = UnreadBody::new(chunks, true, memory.admit(0, || true));
        let body = unread.receive(keep, timeout).await;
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

        // Each request reserves about 4 MB, for its size or for its many JSON values. The budget
        // is therefore used up between the 41st and the 60th request.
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
        let mut unread = UnreadBody::new(&mut chunks, false, MemoryBudget::new().admit(0, || true));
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
        let mut memory = MemoryBudget::new().admit(0, || true).expect("admitted");
        let body = receive_all(&mut Aborting, 5, true, &mut memory).await;
        assert!(matches!(body, Body::Aborted));
    }
}
