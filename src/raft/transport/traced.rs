//! Propagates trace contexts between nodes in gRPC headers, which older nodes ignore.
//!
//! A call made for one request carries the standard `traceparent` header. A message with log
//! entries serves many requests, so it carries one [`PROPOSAL_HEADER`] header for each traced
//! proposal.

use keswick_base::trace::{TRACEPARENT, TraceContext};
use keswick_state_machine::RequestId;
use keswick_telemetry::traces::{child_span, context_of, entry_span, resume};
use tonic::Request;
use tonic::metadata::{MetadataKey, MetadataMap, MetadataValue};
use tracing::Span;

/// Maximum number of trace contexts in one message to a follower, one per proposal. Each takes
/// about 100 bytes of headers, and all must fit into `CLUSTER_HEADER_LIST_BYTES_MAX`.
const TRACED_PROPOSALS_PER_MESSAGE: usize = 32;

/// Name of the header that carries the trace context of a proposal. Its value is
/// `<request id> <traceparent>`, with the ID in hexadecimal.
const PROPOSAL_HEADER: &str = "kes-traced-proposal";

/// Creates the client span for a call of `method` on another node, as a child of the current span.
pub(super) fn call_span(method: &'static str, peer: &str, address: &str) -> Span {
    let (host, port) = host_and_port(address);
    child_span!(
        "call",
        otel.name = format!("kes.cluster.v1.ControlService/{method}"),
        otel.kind = "client",
        otel.status_code = tracing::field::Empty,
        rpc.system = "grpc",
        rpc.service = "kes.cluster.v1.ControlService",
        rpc.method = method,
        server.address = host,
        server.port = port,
        kes.peer = peer,
    )
}

/// Creates the server span for a call of `method` from another node, continuing the caller's trace.
pub(crate) fn server_span<T>(request: &Request<T>, method: &'static str) -> Span {
    let context = request
        .metadata()
        .get(TRACEPARENT)
        .and_then(|value| TraceContext::parse(value.to_str().ok()?));
    resume(context, || {
        entry_span!(
            "served call",
            otel.name = format!("kes.cluster.v1.ControlService/{method}"),
            otel.kind = "server",
            otel.status_code = tracing::field::Empty,
            rpc.system = "grpc",
            rpc.service = "kes.cluster.v1.ControlService",
            rpc.method = method,
        )
    })
}

/// Adds the trace context of `span` to the headers of a call.
pub(super) fn inject_trace_context(span: &Span, headers: &mut MetadataMap) {
    if let Some(value) = context_of(span).and_then(|context| to_header_value(&context.to_string()))
    {
        headers.insert(TRACEPARENT, value);
    }
}

/// Tracing spans for one replication message, one per traced proposal.
pub(super) struct ReplicationSpans(Vec<(RequestId, Span)>);

impl ReplicationSpans {
    /// Starts a span for each of `proposals`, up to the limit for one message. `peer` and `address`
    /// are the name and address of the follower. The spans end when the result is dropped.
    pub(super) fn begin(
        proposals: Vec<(RequestId, TraceContext)>,
        peer: &str,
        address: &str,
    ) -> Self {
        let spans = proposals
            .into_iter()
            .take(TRACED_PROPOSALS_PER_MESSAGE)
            .map(|(id, context)| {
                let (host, port) = host_and_port(address);
                let create_span = || {
                    entry_span!(
                        "replicate",
                        otel.name = "raft.replicate",
                        otel.kind = "client",
                        rpc.system = "grpc",
                        rpc.service = "kes.cluster.v1.RaftService",
                        rpc.method = "AppendEntries",
                        server.address = host,
                        server.port = port,
                        kes.peer = peer,
                    )
                };
                (id, resume(Some(context), create_span))
            });

        Self(spans.collect())
    }

    /// Adds the trace context of each proposal to the headers of the message.
    pub(super) fn inject_trace_contexts(&self, headers: &mut MetadataMap) {
        for (id, span) in &self.0 {
            let value = context_of(span)
                .and_then(|context| to_header_value(&format!("{id:032x} {context}")));
            if let Some(value) = value {
                headers.append(MetadataKey::from_static(PROPOSAL_HEADER), value);
            }
        }
    }
}

/// Creates a span for each traced proposal in a message from the leader. Returns the spans with
/// their request IDs and trace contexts. Malformed headers are ignored.
pub(crate) fn received_proposal_spans<T>(
    request: &Request<T>,
) -> Vec<(RequestId, TraceContext, Span)> {
    request
        .metadata()
        .get_all(PROPOSAL_HEADER)
        .into_iter()
        .take(TRACED_PROPOSALS_PER_MESSAGE)
        .filter_map(|value| {
            let (id, context) = value.to_str().ok()?.split_once(' ')?;
            let id = RequestId::from_str_radix(id, 16).ok()?;
            let span = resume(TraceContext::parse(context), || {
                entry_span!(
                    "append entries",
                    otel.name = "kes.cluster.v1.RaftService/AppendEntries",
                    otel.kind = "server",
                    rpc.system = "grpc",
                    rpc.service = "kes.cluster.v1.RaftService",
                    rpc.method = "AppendEntries",
                )
            });
            Some((id, context_of(&span)?, span))
        })
        .collect()
}

fn to_header_value(text: &str) -> Option<MetadataValue<tonic::metadata::Ascii>> {
    MetadataValue::try_from(text).ok()
}

/// Splits `address` for the attributes of a span. The port is 0 if it is missing or invalid.
fn host_and_port(address: &str) -> (&str, i64) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host, port.parse::<u16>().map(i64::from).unwrap_or_default())
}
