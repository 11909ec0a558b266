//! Request, trace and span IDs, which spans, log lines and audit records share.
//!
//! The header format is W3C Trace Context, level 1: <https://www.w3.org/TR/trace-context/>.
//!
//! The IDs are not secret and need not be unpredictable, so they come from a fast thread-local
//! generator that makes no system calls.

use std::fmt;
use std::num::{NonZeroU64, NonZeroU128};
use std::ops::Range;

/// Name of the header that carries a [`TraceContext`].
pub const TRACEPARENT: &str = "traceparent";

/// Length of a `traceparent` header of version 0.
const TRACEPARENT_BYTES: usize = 55;

/// ID of a trace, which covers all work for one request across machines.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct TraceId(NonZeroU128);

impl TraceId {
    /// Generates a random trace ID.
    pub fn random() -> Self {
        Self(NonZeroU128::new(fastrand::u128(1..)).unwrap_or(NonZeroU128::MIN))
    }

    /// Returns the ID as the big-endian bytes that OpenTelemetry uses.
    pub fn to_bytes(self) -> [u8; 16] {
        self.0.get().to_be_bytes()
    }

    /// Creates an ID from big-endian bytes. Returns `None` for all zeros, which means no trace.
    pub fn from_bytes(bytes: [u8; 16]) -> Option<Self> {
        NonZeroU128::new(u128::from_be_bytes(bytes)).map(Self)
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// ID of a span within a trace.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct SpanId(NonZeroU64);

impl SpanId {
    /// Generates a random span ID.
    pub fn random() -> Self {
        Self(NonZeroU64::new(fastrand::u64(1..)).unwrap_or(NonZeroU64::MIN))
    }

    /// Returns the ID as the big-endian bytes that OpenTelemetry uses.
    pub fn to_bytes(self) -> [u8; 8] {
        self.0.get().to_be_bytes()
    }

    /// Creates an ID from big-endian bytes. Returns `None` for all zeros, which means no span.
    pub fn from_bytes(bytes: [u8; 8]) -> Option<Self> {
        NonZeroU64::new(u64::from_be_bytes(bytes)).map(Self)
    }
}

impl fmt::Display for SpanId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// ID that this node assigns to a request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct RequestId(u64);

impl RequestId {
    /// Generates a random request ID.
    pub fn random() -> Self {
        Self(fastrand::u64(..))
    }

    /// Returns the ID as big-endian bytes.
    pub fn to_bytes(self) -> [u8; 8] {
        self.0.to_be_bytes()
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The trace context that a caller passes to another process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TraceContext {
    /// ID of the trace.
    pub trace: TraceId,
    /// ID of the caller's span.
    pub span: SpanId,
    /// Whether the caller records the trace.
    pub is_sampled: bool,
}

impl TraceContext {
    /// Parses a `traceparent` header. Returns `None` if it is malformed, in which case it must be
    /// ignored.
    pub fn parse(header: &str) -> Option<Self> {
        // The format is `VERSION-TRACE-SPAN-FLAGS`, with 2, 32, 16 and 2 hexadecimal digits.
        let bytes = header.as_bytes();
        let fields = bytes.get(..TRACEPARENT_BYTES)?;
        let hex_field = |range: Range<usize>| parse_hex(fields.get(range)?);
        let version = hex_field(0..2)?;

        let is_longer = bytes.len() > TRACEPARENT_BYTES;
        // Later versions may append fields, but version 0 may not. Version 255 is invalid.
        let is_wrong_length = match version {
            0 => is_longer,
            0xff => true,
            _ => is_longer && bytes.get(TRACEPARENT_BYTES) != Some(&b'-'),
        };
        let dashes = [2, 35, 52].map(|index| fields.get(index));
        if is_wrong_length || dashes != [Some(&b'-'); 3] {
            return None;
        }

        let trace = hex_field(3..35)?;
        let span = u64::try_from(hex_field(36..52)?).ok()?;
        let flags = hex_field(53..55)?;
        Some(Self {
            trace: TraceId(NonZeroU128::new(trace)?),
            span: SpanId(NonZeroU64::new(span)?),
            is_sampled: flags & 1 == 1,
        })
    }
}

/// Formats the context as a `traceparent` header.
impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = u8::from(self.is_sampled);
        write!(f, "00-{}-{}-{flags:02x}", self.trace, self.span)
    }
}

/// Parses lowercase hexadecimal digits. The standard doesn't allow uppercase.
fn parse_hex(digits: &[u8]) -> Option<u128> {
    digits.iter().try_fold(0, |value, digit| {
        let digit = match digit {
            b'0'..=b'9' => digit - b'0',
            b'a'..=b'f' => digit - b'a' + 10,
            _ => return None,
        };
        Some(value << 4 | u128::from(digit))
    })
}

/// The identifiers of one request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestTrace {
    /// ID of the request.
    pub request: RequestId,
    /// The caller's trace ID, or a new one if the caller sent none.
    pub trace: TraceId,
    /// The caller's trace context, if the request had a valid `traceparent` header.
    pub parent: Option<TraceContext>,
}

impl RequestTrace {
    /// Creates the IDs for a new request from its optional `traceparent` header. A malformed header
    /// is ignored.
    pub fn begin(traceparent: Option<&str>) -> Self {
        let parent = traceparent.and_then(TraceContext::parse);
        Self {
            request: RequestId::random(),
            trace: parent.map_or_else(TraceId::random, |parent| parent.trace),
            parent,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn the_w3c_example_round_trips() {
        let context = TraceContext::parse(EXAMPLE).expect("valid");
        assert_eq!(
            context.trace.to_string(),
            "4bf92f3577b34da6a3ce929d0e0e4736"
        );
        assert_eq!(context.span.to_string(), "00f067aa0ba902b7");
        assert!(context.is_sampled);
        assert_eq!(context.to_string(), EXAMPLE);
    }

    #[test]
    fn later_versions_may_be_longer() {
        for header in [
            format!("cc{}", &EXAMPLE[2..]),
            format!("cc{}-what", &EXAMPLE[2..]),
        ] {
            assert_eq!(TraceContext::parse(&header), TraceContext::parse(EXAMPLE));
        }
    }

    #[test]
    fn malformed_traceparent_headers_are_rejected() {
        let replacing = |from: &str, to: &str| EXAMPLE.replacen(from, to, 1);
        for header in [
            String::new(),
            EXAMPLE[..54].to_owned(),
            format!("{EXAMPLE}-what"),
            replacing("00-", "ff-"),
            replacing("00-", "cc-") + "what",
            replacing("4bf92f3577b34da6a3ce929d0e0e4736", &"0".repeat(32)),
            replacing("00f067aa0ba902b7", &"0".repeat(16)),
            replacing("4bf", "4BF"),
            replacing("4bf", "4gf"),
            replacing("-00f", "_00f"),
            replacing("4bf92", "4bf9ä"),
        ] {
            assert_eq!(TraceContext::parse(&header), None, "{header}");
        }
    }

    #[test]
    fn a_request_stays_in_its_callers_trace() {
        let request = RequestTrace::begin(Some(EXAMPLE));
        assert_eq!(request.parent, TraceContext::parse(EXAMPLE));
        assert_eq!(Some(request.trace), request.parent.map(|p| p.trace));
        let (first, second) = (
            RequestTrace::begin(None),
            RequestTrace::begin(Some("00-no")),
        );
        assert_eq!((first.parent, second.parent), (None, None));
        assert_ne!(first.trace, second.trace);
        assert_ne!(first.request, second.request);
    }
}
