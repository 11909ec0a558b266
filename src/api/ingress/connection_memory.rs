//! Estimates the memory that a connection holds outside its request handlers: buffers, incomplete
//! heads and unsent responses.
//!
//! The HTTP libraries allocate this memory without a
//! [reservation](crate::ingress::memory::Reservation). The module `eviction` therefore adds up the
//! estimates, and closes connections if the sum is too high.
//!
//! A *head* is the request line with the headers. A *known client* appears in a policy or in the
//! configuration.
//!
//! Hot path: a small request only changes counters of its own connection.

use std::cell::Cell;

/// Memory of a connection that exchanges small requests and responses.
const BASE_BYTES: usize = 64 << 10;

/// Memory that one byte of input can take once it is parsed. Compressed headers are the worst case.
const BYTES_PER_INPUT_BYTE: usize = 128;

/// Upper bound of the estimate for input that has not reached a handler. The bound holds because
/// heads have a size limit, and because a connection reads only a little ahead of its handlers.
const INPUT_ESTIMATE_MAX: usize = 256 << 10;

/// Size above which a request head is unusual, even with a token or a forwarded certificate.
const USUAL_HEAD_BYTES_MAX: usize = 16 << 10;

/// Size of the full write buffers of HTTP and TLS.
const WRITE_BUFFER_BYTES: usize = 192 << 10;

/// Memory of a queued HTTP/2 response, without the text of its headers and a large body.
const RESPONSE_BYTES: usize = 2 << 10;

/// Upper bound of [`ConnectionMemory::unreserved`]: one waiting response for each HTTP/2 stream.
const UNRESERVED_ESTIMATE_MAX: usize = crate::limits::H2_STREAMS_MAX as usize * RESPONSE_BYTES;

thread_local! {
    /// Bytes by which the connections of this worker thread have grown since their estimates were
    /// last added up.
    pub(super) static BYTES_GROWN_SINCE_CHECK: Cell<usize> = const { Cell::new(0) };
}

/// The counters from which the memory of one connection is estimated.
#[derive(Default)]
pub(super) struct ConnectionMemory {
    /// Size of the client's certificates.
    certificate_bytes: usize,
    /// Bytes that were read since the last request ended.
    input: Cell<usize>,
    /// Highest estimate for input so far. Buffers keep their capacity.
    input_peak: Cell<usize>,
    /// Whether a request head has ever exceeded [`USUAL_HEAD_BYTES_MAX`].
    has_large_head: Cell<bool>,
    /// Whether the client sends more than the server handles, or doesn't read its responses.
    is_blocked: Cell<bool>,
    /// Memory of the HTTP/2 responses since the connection was last flushed.
    unflushed: Cell<usize>,
    /// Memory of all HTTP/2 responses that had to wait for flow control without a reservation.
    /// It never decreases, because the tasks of those requests have ended and can't report when
    /// the responses are sent.
    unreserved: Cell<usize>,
}

/// Adds to [`BYTES_GROWN_SINCE_CHECK`], which decides when the estimates are added up again.
fn record_growth(bytes: usize) {
    BYTES_GROWN_SINCE_CHECK.set(BYTES_GROWN_SINCE_CHECK.get() + bytes);
}

impl ConnectionMemory {
    pub(super) fn new(certificate_bytes: usize) -> Self {
        record_growth(BASE_BYTES + certificate_bytes);
        Self {
            certificate_bytes,
            ..Self::default()
        }
    }

    /// Returns the estimate in bytes.
    ///
    /// The buffers of a known client count only while its connection is blocked, or after it has
    /// sent a large head. Otherwise the limit on the number of connections bounds them.
    pub(super) fn estimate(&self, is_known_client: bool) -> usize {
        let is_blocked = self.is_blocked.get();
        if is_known_client && !is_blocked && !self.has_large_head.get() {
            return self.unreserved.get();
        }

        let write_buffers = if is_blocked { WRITE_BUFFER_BYTES } else { 0 };
        let output = write_buffers + self.unflushed.get() + self.unreserved.get();
        BASE_BYTES + self.certificate_bytes + self.input_peak.get() + output
    }

    /// Records that `bytes` were read. `is_head` says whether they are certainly part of a request
    /// head.
    pub(super) fn record_input(&self, bytes: usize, is_head: bool) {
        let input = self.input.get().saturating_add(bytes);
        self.input.set(input);

        let estimate = input
            .saturating_mul(BYTES_PER_INPUT_BYTE)
            .min(INPUT_ESTIMATE_MAX);
        let former_peak = self.input_peak.get();
        if estimate > former_peak {
            self.input_peak.set(estimate);
            record_growth(estimate - former_peak);
        }

        if is_head && input > USUAL_HEAD_BYTES_MAX && !self.has_large_head.get() {
            self.has_large_head.set(true);
            // From now on, the input counts even if the client is known.
            record_growth(INPUT_ESTIMATE_MAX);
        }
    }

    /// Records that a request has ended, so that earlier input has reached a handler.
    pub(super) fn record_handled(&self) {
        self.input.set(0);
    }

    /// Records that the client doesn't read its responses, or sends more than the server handles.
    pub(super) fn record_blocked(&self) {
        let was_blocked = self.is_blocked.replace(true);
        if !was_blocked {
            // The buffers of a known client were left out until now, so add all of them.
            record_growth(self.estimate(/* is_known_client */ false));
        }
    }

    /// Records that all responses were written. `has_backlog` says whether input is still waiting.
    pub(super) fn record_flushed(&self, has_backlog: bool) {
        self.unflushed.set(0);
        if has_backlog {
            self.record_blocked();
        } else {
            self.is_blocked.set(false);
        }
    }

    /// Records a queued HTTP/2 response whose headers have `header_bytes`.
    pub(super) fn record_response(&self, header_bytes: usize) {
        let bytes = RESPONSE_BYTES + header_bytes;
        self.unflushed.set(self.unflushed.get() + bytes);
        if self.is_blocked.get() {
            record_growth(bytes);
        }
    }

    /// Records an HTTP/2 response that waits for flow control without a reservation.
    pub(super) fn record_unreserved_response(&self) {
        if self.unreserved.get() < UNRESERVED_ESTIMATE_MAX {
            self.unreserved.set(self.unreserved.get() + RESPONSE_BYTES);
            record_growth(RESPONSE_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_client_counts_only_while_it_is_blocked_or_after_a_large_head() {
        let memory = ConnectionMemory::new(0);
        let as_known_client = || memory.estimate(true);
        let as_unknown_client = || memory.estimate(false);

        // A large body, and then a head of the usual size.
        memory.record_input(1 << 20, /* is_head */ false);
        memory.record_handled();
        memory.record_input(300, /* is_head */ true);
        assert_eq!(as_known_client(), 0);
        assert_eq!(as_unknown_client(), BASE_BYTES + INPUT_ESTIMATE_MAX);

        // The client stops reading, and later resumes.
        memory.record_blocked();
        memory.record_response(1 << 20);
        assert!(as_known_client() > 1 << 20);
        memory.record_flushed(/* has_backlog */ false);
        assert_eq!(as_known_client(), 0);

        // The head grows beyond the usual size.
        memory.record_input(USUAL_HEAD_BYTES_MAX, /* is_head */ true);
        assert_eq!(as_known_client(), as_unknown_client());
    }
}
