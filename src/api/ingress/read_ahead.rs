//! Limits how far a connection reads ahead of its request handlers.
//!
//! actix-web reads until the stream returns `Pending`. One such series of reads is called a *turn*
//! here. After a turn, actix-web parses all input into queued requests, which causes two problems:
//!
//! * A queued request takes up to a hundred times the size of its text.
//! * actix-web closes the connection if it responds while the body of a queued request is
//!   incomplete.
//!
//! [`ReadAhead`] therefore ends a turn early. A turn passes on at most one complete request head
//! (request line and headers), and none while the connection is busy with an earlier request.
//!
//! A head ends with a blank line, so no parsing is needed. A blank line in a body only costs
//! another turn.

use std::task::{Context, Poll};

/// Bytes per turn that may belong to a request head.
const HEAD_BYTES_PER_TURN: usize = 8 << 10;

/// Bytes per turn of a request body, or of HTTP/2 frames.
const DATA_BYTES_PER_TURN: usize = 64 << 10;

/// What a connection is ready to receive.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Expected {
    /// The connection is busy with an earlier request.
    Busy,
    /// A request head or a chunked body, both of which end with a blank line.
    #[default]
    HeadOrChunks,
    /// This number of bytes, which are certainly not an HTTP/1.1 head.
    Data(usize),
}

/// What one connection may still read in its current turn.
#[derive(Default)]
pub(super) struct ReadAhead {
    /// Whether a turn has begun, and no read has returned `Pending` since.
    is_in_turn: bool,
    /// What the connection was ready to receive when the turn began.
    expected: Expected,
    /// Number of bytes that this turn may still pass on.
    bytes_left: usize,
    /// Whether this turn may still pass on the blank line that ends a head.
    may_end_head: bool,
    /// Length of the current line so far.
    line_bytes: usize,
    /// Whether the previous line has text, so that a blank line may end a head.
    follows_text: bool,
    /// Whether input is waiting for the connection to finish an earlier request.
    pub(super) has_backlog: bool,
}

impl ReadAhead {
    /// Returns how many of the `available` bytes may be passed on now, and counts them. `expected`
    /// is called once per turn.
    ///
    /// A busy connection registers no waker. The caller must wake the task when a connection with a
    /// backlog is no longer busy.
    pub(super) fn poll_take(
        &mut self,
        context: &Context<'_>,
        available: &[u8],
        expected: impl FnOnce() -> Expected,
    ) -> Poll<usize> {
        if !self.is_in_turn {
            self.begin_turn(expected());
        }

        let allowed = &available[..available.len().min(self.bytes_left)];
        let count = match self.expected {
            Expected::Data(_) => allowed.len(),
            Expected::HeadOrChunks | Expected::Busy => self.take_lines(allowed),
        };
        self.bytes_left -= count;

        if count > 0 || available.is_empty() {
            return Poll::Ready(count);
        }

        // Input is available, but this turn may not pass it on, so end the turn with `Pending`.
        // Unless the connection is busy, the next turn can begin at once.
        let is_busy = self.expected == Expected::Busy;
        self.has_backlog = is_busy;
        if !is_busy {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Records that a read has returned `Pending`.
    pub(super) fn end_turn(&mut self) {
        self.is_in_turn = false;
    }

    fn begin_turn(&mut self, expected: Expected) {
        self.is_in_turn = true;
        self.has_backlog = false;
        self.expected = expected;
        self.may_end_head = expected == Expected::HeadOrChunks;

        self.bytes_left = match expected {
            // Even a busy connection must consume a stray line break after a request. Otherwise it
            // would never reach the EOF behind it, which shows that the client has disconnected.
            // For that, it may use the bytes that the previous turn has left, but gets no new ones.
            Expected::Busy => self.bytes_left,
            Expected::HeadOrChunks => HEAD_BYTES_PER_TURN,
            Expected::Data(bytes) => bytes.min(DATA_BYTES_PER_TURN),
        };
    }

    /// Returns how many bytes of `input` may be passed on. That is all of them, unless a line feed
    /// would complete a head that this turn may not complete. The count then stops before it.
    fn take_lines(&mut self, input: &[u8]) -> usize {
        let mut line_start = 0;
        let mut end = input.len();
        for line_feed in memchr::memchr_iter(b'\n', input) {
            // The line may have begun in earlier input. A blank line has at most one byte, which is
            // its carriage return.
            let is_blank = self.line_bytes + (line_feed - line_start) <= 1;
            let ends_head = is_blank && self.follows_text;
            if ends_head {
                if !self.may_end_head {
                    end = line_feed;
                    break;
                }
                self.may_end_head = false;
            }

            self.follows_text = !is_blank;
            self.line_bytes = 0;
            line_start = line_feed + 1;
        }

        self.line_bytes += end - line_start;
        end
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn a_turn_completes_at_most_one_head_however_the_input_is_split() {
        // Each row is one turn: what the connection expects, and the input that is passed on.
        let turns = [
            // The turn completes the first head, and stops one byte before the end of the second.
            (Expected::HeadOrChunks, "\r\nGET /a\r\n\r\nPUT /b\r\n\r"),
            (Expected::Busy, ""),
            // The first line feed completes the second head. The line feed that begins the next
            // row is held back: it is a blank line in the body, but looks like the end of a head.
            (Expected::HeadOrChunks, "\nbody\n"),
            // Once the length of the body is known, all line feeds are passed on.
            (Expected::Data(6), "\nxy\n\nz"),
            (Expected::Busy, ""),
            // Lines may also end without a carriage return.
            (Expected::HeadOrChunks, "GET /c\n\nGET /d\n"),
        ];
        // The final line feed would complete the last head, so the last turn must hold it back.
        let input = turns.map(|(_, text)| text).concat() + "\n";

        for read_size in 1..input.len() {
            let mut reader = ReadAhead::default();
            let mut rest = input.as_bytes();
            for (expected, text) in turns {
                let before = rest.len();
                let context = Context::from_waker(Waker::noop());
                while let Poll::Ready(count @ 1..) =
                    reader.poll_take(&context, &rest[..read_size.min(rest.len())], || expected)
                {
                    rest = &rest[count..];
                }
                reader.end_turn();
                assert_eq!(before - rest.len(), text.len(), "{text:?}");
                assert_eq!(reader.has_backlog, expected == Expected::Busy);
            }
        }
    }
}
