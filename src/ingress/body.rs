//! Receives request bodies. Every body is read to its end before anything else is awaited, even if the request fails.
//! Each body has a size limit and a timeout, and all bodies share a memory budget.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::api::deadline::with_lazy_timeout;
use crate::api::{Body, BodyReceiver};
use crate::base::limits::{BODY_MEMORY_BYTES_MAX, INLINE_BODY_BYTES_MAX};

/// Maximum number of bytes that are read and discarded for a route that takes no body.
const IGNORED_BODY_BYTES_MAX: usize = 1_000_000;

/// Size of the steps in which a large body reserves memory. One step holds any body of the KES API.
const RESERVATION_STEP_BYTES: usize = 1 << 20;

/// A body that arrives in chunks.
pub(super) trait BodySource {
    /// Returns the next chunk, `None` at the end of the body, or an error if the rest won't arrive.
    fn next_chunk(&mut self) -> impl Future<Output = Option<Result<Bytes, BodyAborted>>>;
}

/// Error for a request body whose remainder won't arrive or must not be read.
#[derive(Debug)]
pub(super) struct BodyAborted;

/// Memory budget for large bodies, shared by all connections.
#[derive(Clone)]
pub(super) struct BodyMemoryBudget(Arc<Semaphore>);

impl BodyMemoryBudget {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(
            BODY_MEMORY_BYTES_MAX / INLINE_BODY_BYTES_MAX,
        )))
    }

    /// Extends `reserved` to a body of up to `bytes`. Returns `false` if the budget is exhausted.
    fn reserve(&self, bytes: usize, reserved: &mut Option<OwnedSemaphorePermit>) -> bool {
        let held = reserved
            .as_ref()
            .map_or(0, OwnedSemaphorePermit::num_permits);
        let missing = bytes.div_ceil(INLINE_BODY_BYTES_MAX).saturating_sub(held);
        let missing = u32::try_from(missing).unwrap_or(u32::MAX);
        let Ok(more) = Arc::clone(&self.0).try_acquire_many_owned(missing) else {
            return false;
        };
        match reserved {
            Some(reserved) => reserved.merge(more),
            None => *reserved = Some(more),
        }
        true
    }
}

/// A request body that is yet to be read. Its memory reservation is held until the request ends.
pub(super) struct UnreadBody<'a, S> {
    source: &'a mut S,
    memory: &'a BodyMemoryBudget,
    reserved: Option<OwnedSemaphorePermit>,
    /// Whether the body was read to its end, or `None` if reading hasn't been attempted. An HTTP/1 connection can't be
    /// reused after an incomplete read.
    pub(super) is_finished: Option<bool>,
}

impl<'a, S> UnreadBody<'a, S> {
    pub(super) fn new(source: &'a mut S, memory: &'a BodyMemoryBudget) -> Self {
        Self {
            source,
            memory,
            reserved: None,
            is_finished: None,
        }
    }
}

impl<S: BodySource> BodyReceiver for UnreadBody<'_, S> {
    async fn receive(&mut self, keep: usize, timeout: Duration) -> Body {
        let all = pin!(receive_all(
            self.source,
            keep,
            self.memory,
            &mut self.reserved
        ));
        let body = with_lazy_timeout(timeout, all)
            .await
            .unwrap_or(Body::TimedOut);
        self.is_finished = Some(matches!(body, Body::Complete(_)));
        body
    }
}

async fn receive_all(
    source: &mut impl BodySource,
    keep: usize,
    memory: &BodyMemoryBudget,
    permit: &mut Option<OwnedSemaphorePermit>,
) -> Body {
    let mut kept = BufferedChunks::Nothing;
    let mut total = 0_usize;
    while let Some(chunk) = source.next_chunk().await {
        let Ok(chunk) = chunk else {
            return Body::Aborted;
        };
        total = total.saturating_add(chunk.len());
        if keep == 0 {
            if total > IGNORED_BODY_BYTES_MAX {
                return Body::TooLarge;
            }
            continue;
        }
        if total > keep {
            return Body::TooLarge;
        }
        // Reserve in steps, because `keep` is far too high for most bodies of unknown length.
        let needed = total.next_multiple_of(RESERVATION_STEP_BYTES).min(keep);
        if total > INLINE_BODY_BYTES_MAX && !memory.reserve(needed, permit) {
            return Body::Overloaded;
        }
        kept.push(chunk);
    }
    Body::Complete(kept.into_bytes())
}

/// The chunks received so far. A body with a single chunk is not copied.
enum BufferedChunks {
    Nothing,
    One(Bytes),
    Many(BytesMut),
}

impl BufferedChunks {
    fn push(&mut self, chunk: Bytes) {
        if chunk.is_empty() {
            return;
        }
        *self = match std::mem::replace(self, Self::Nothing) {
            Self::Nothing => Self::One(chunk),
            Self::One(first) => {
                let mut bytes = BytesMut::with_capacity((first.len() + chunk.len()) * 2);
                bytes.extend_from_slice(&first);
                bytes.extend_from_slice(&chunk);
                Self::Many(bytes)
            }
            Self::Many(mut bytes) => {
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
        _reserved: Option<OwnedSemaphorePermit>,
    }

    async fn receive(
        chunks: &mut Chunks,
        keep: usize,
        timeout: Duration,
        memory: &BodyMemoryBudget,
    ) -> Received {
        let mut unread = UnreadBody::new(chunks, memory);
        Received {
            body: unread.receive(keep, timeout).await,
            is_finished: unread.is_finished.expect("an attempt"),
            _reserved: unread.reserved,
        }
    }

    #[tokio::test]
    async fn bodies_are_kept_up_to_the_limit() {
        let memory = BodyMemoryBudget::new();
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
        let received = receive(&mut chunks, 0, TIMEOUT, &BodyMemoryBudget::new()).await;
        assert!(received.is_finished && chunks.0.is_empty());
        assert!(matches!(received.body, Body::Complete(body) if body.is_empty()));
    }

    #[tokio::test]
    async fn large_bodies_share_a_budget() {
        static LARGE: [u8; INLINE_BODY_BYTES_MAX + 1] = [0; INLINE_BODY_BYTES_MAX + 1];
        let memory = BodyMemoryBudget::new();
        let mut held = Vec::new();
        loop {
            let received = receive(&mut Chunks(vec![&LARGE]), 1_000_000, TIMEOUT, &memory).await;
            match received.body {
                Body::Complete(_) => held.push(received),
                Body::Overloaded => break,
                _ => panic!("neither taken nor refused"),
            }
        }
        assert_eq!(
            held.len(),
            BODY_MEMORY_BYTES_MAX / (16 * INLINE_BODY_BYTES_MAX)
        );
    }

    #[tokio::test]
    async fn a_body_of_unknown_length_reserves_only_what_it_needs() {
        static STEP: [u8; RESERVATION_STEP_BYTES] = [0; RESERVATION_STEP_BYTES];
        let memory = BodyMemoryBudget::new();
        let mut chunks = Chunks(vec![&STEP, b"a", b"b"]);
        let _held = receive(&mut chunks, BODY_MEMORY_BYTES_MAX, TIMEOUT, &memory).await;
        assert_eq!(
            memory.0.available_permits() * INLINE_BODY_BYTES_MAX,
            BODY_MEMORY_BYTES_MAX - 2 * RESERVATION_STEP_BYTES
        );
    }

    #[tokio::test]
    async fn an_aborted_body_is_not_reported_as_too_large() {
        struct Aborting;
        impl BodySource for Aborting {
            async fn next_chunk(&mut self) -> Option<Result<Bytes, BodyAborted>> {
                Some(Err(BodyAborted))
            }
        }
        let body = receive_all(&mut Aborting, 5, &BodyMemoryBudget::new(), &mut None).await;
        assert!(matches!(body, Body::Aborted));
    }
}
