//! A receiver of traces and metrics: OTLP over gRPC and HTTP, with and without TLS.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use opentelemetry_proto::tonic::collector::metrics::v1::metrics_service_server::{
    MetricsService, MetricsServiceServer,
};
use opentelemetry_proto::tonic::collector::metrics::v1::{
    ExportMetricsServiceRequest, ExportMetricsServiceResponse,
};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::{
    HistogramDataPoint, NumberDataPoint, number_data_point,
};
use parking_lot::Mutex;
use prost::Message as _;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use self::route::ServiceRouter;
use crate::harness::wait::{WAIT_TIMEOUT, Wait, pace};

#[path = "../../../src/raft/transport/route.rs"]
mod route;

/// A received span and the node that sent it.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    pub(crate) node: String,
    pub(crate) service: String,
    pub(crate) name: String,
    pub(crate) kind: i32,
    pub(crate) trace: String,
    pub(crate) id: Vec<u8>,
    pub(crate) parent: Vec<u8>,
    pub(crate) attributes: Vec<(String, String)>,
    pub(crate) nanos: (u64, u64),
}

impl Span {
    /// Returns the value of an attribute, or an empty string if it is missing.
    pub(crate) fn attribute(&self, key: &str) -> &str {
        self.attributes
            .iter()
            .find(|(known, _)| known == key)
            .map_or("", |(_, value)| value)
    }
}

/// A node's metric values at one instant, keyed in the Prometheus text format: `name{label="value",...}`.
pub(crate) type NodeMetricValues = HashMap<String, f64>;

/// An OTLP receiver that stores everything it receives. Clones share the data.
#[derive(Clone, Default)]
pub(crate) struct Receiver {
    messages: Arc<Mutex<Vec<ExportTraceServiceRequest>>>,
    metrics: Arc<Mutex<Vec<ExportMetricsServiceRequest>>>,
    /// Delay before each response.
    pause: Duration,
    /// Whether the next request over HTTP gets the status 503.
    pub(crate) is_busy_once: Arc<AtomicBool>,
    pub(crate) port: u16,
}

impl Receiver {
    /// Starts a gRPC receiver on a free port.
    pub(crate) async fn grpc() -> Self {
        let receiver = Self::default();
        receiver.serve("grpc", None).await
    }

    /// Starts an HTTP/1.1 receiver on a free port.
    pub(crate) async fn http() -> Self {
        let receiver = Self::default();
        receiver.serve("http", None).await
    }

    /// Creates a receiver that delays each response by `pause`.
    pub(crate) fn slow(pause: Duration) -> Self {
        Self {
            pause,
            ..Self::default()
        }
    }

    /// Starts receiving over `protocol` on a free port, with TLS if `tls` is set.
    pub(crate) async fn serve(mut self, protocol: &str, tls: Option<ServerConfig>) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .expect("a socket");
        self.port = listener.local_addr().expect("an address").port();
        let tls = tls.map(|mut tls| {
            if protocol == "grpc" {
                tls.alpn_protocols = vec![b"h2".to_vec()];
            }
            TlsAcceptor::from(Arc::new(tls))
        });

        match (protocol, tls) {
            ("grpc", None) => {
                let connections = futures_util::stream::unfold(listener, |listener| async {
                    Some((accept(&listener).await, listener))
                });
                let services = self.services();
                tokio::spawn(Server::builder().serve_with_incoming(services, connections));
            }
            ("grpc", Some(tls)) => {
                let start = (listener, tls);
                let connections = futures_util::stream::unfold(start, |(listener, tls)| async {
                    let stream = async { tls.accept(accept(&listener).await?).await }.await;
                    Some((stream, (listener, tls)))
                });
                let services = self.services();
                tokio::spawn(Server::builder().serve_with_incoming(services, connections));
            }
            (_, tls) => {
                tokio::spawn(self.clone().accept_http(listener, tls));
            }
        }
        self
    }

    fn services(&self) -> ServiceRouter<TraceServiceServer<Self>, MetricsServiceServer<Self>> {
        ServiceRouter {
            service: TraceServiceServer::new(self.clone()),
            others: MetricsServiceServer::new(self.clone()),
        }
    }

    async fn accept_http(self, listener: TcpListener, tls: Option<TlsAcceptor>) {
        while let Ok(stream) = accept(&listener).await {
            let (own, tls) = (self.clone(), tls.clone());
            tokio::spawn(async move {
                match tls {
                    None => own.serve_http(stream).await,
                    Some(tls) => {
                        if let Ok(stream) = tls.accept(stream).await {
                            own.serve_http(stream).await;
                        }
                    }
                }
            });
        }
    }

    async fn serve_http(self, mut stream: impl AsyncRead + AsyncWrite + Unpin) {
        let mut received = Vec::new();
        while stream
            .read_buf(&mut received)
            .await
            .is_ok_and(|read| read > 0)
        {
            let Some(end) = received.windows(4).position(|four| four == b"\r\n\r\n") else {
                continue;
            };

            let head = String::from_utf8_lossy(&received[..end]).to_lowercase();
            assert!(
                head.contains("content-type: application/x-protobuf"),
                "{head}"
            );
            let length: usize = head
                .lines()
                .find_map(|line| line.strip_prefix("content-length: "))
                .expect("a length")
                .parse()
                .expect("a number");
            let Some(body) = received.get(end + 4..end + 4 + length) else {
                continue;
            };

            pace(self.pause).await;
            let mut status = "200 OK";
            match head.lines().next() {
                _ if self.is_busy_once.swap(false, Ordering::Relaxed) => status = "503 Busy",
                Some("post /v1/traces http/1.1") => {
                    self.record_traces(ExportTraceServiceRequest::decode(body).expect("a message"));
                }
                Some("post /v1/metrics http/1.1") => {
                    self.record_metrics(
                        ExportMetricsServiceRequest::decode(body).expect("a message"),
                    );
                }
                other => panic!("{other:?}"),
            }

            received.drain(..end + 4 + length);
            let answer = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
            if stream.write_all(answer.as_bytes()).await.is_err() {
                // The exporter has closed the connection.
                return;
            }
        }
    }

    fn record_metrics(&self, message: ExportMetricsServiceRequest) {
        let mut metrics = self.metrics.lock();
        metrics.push(message);
    }

    /// Returns the values of each metrics export received from `node`, which is the `service.instance.id` or empty if
    /// there is none.
    pub(crate) fn series(&self, node: &str) -> Vec<NodeMetricValues> {
        let metrics = self.metrics.lock();
        let of_node = metrics
            .iter()
            .flat_map(|message| &message.resource_metrics)
            .filter(|resource| {
                let of = resource.resource.as_ref().expect("a resource");
                let attributes = attribute_strings(&of.attributes);
                let id = attributes
                    .iter()
                    .find(|(key, _)| key == "service.instance.id");
                id.map_or("", |(_, value)| value) == node
            });
        of_node
            .map(|resource| {
                resource
                    .scope_metrics
                    .iter()
                    .flat_map(|scope| &scope.metrics)
                    .flat_map(|metric| points(&metric.name, metric.data.as_ref().expect("data")))
                    .collect()
            })
            .collect()
    }

    fn record_traces(&self, message: ExportTraceServiceRequest) {
        let mut messages = self.messages.lock();
        messages.push(message);
    }

    /// Returns all received trace messages, encoded and concatenated.
    pub(crate) fn raw_trace_bytes(&self) -> Vec<u8> {
        let messages = self.messages.lock();
        messages
            .iter()
            .flat_map(prost::Message::encode_to_vec)
            .collect()
    }

    /// Returns all spans received so far.
    pub(crate) fn spans(&self) -> Vec<Span> {
        let messages = self.messages.lock();
        messages
            .iter()
            .flat_map(|message| &message.resource_spans)
            .flat_map(|resource| {
                let attributes = resource
                    .resource
                    .as_ref()
                    .map(|of| attribute_strings(&of.attributes))
                    .unwrap_or_default();
                let own = move |key: &str| {
                    attributes
                        .iter()
                        .find(|(known, _)| known == key)
                        .map_or_else(String::new, |(_, value)| value.clone())
                };
                resource
                    .scope_spans
                    .iter()
                    .flat_map(|scope| &scope.spans)
                    .map(move |span| Span {
                        node: own("service.instance.id"),
                        service: own("service.name"),
                        name: span.name.clone(),
                        kind: span.kind,
                        trace: crate::harness::clients::certs::hex(&span.trace_id),
                        id: span.span_id.clone(),
                        parent: span.parent_span_id.clone(),
                        attributes: attribute_strings(&span.attributes),
                        nanos: (span.start_time_unix_nano, span.end_time_unix_nano),
                    })
            })
            .collect()
    }

    /// Waits until the spans of `trace` satisfy `is_complete`, and returns them. On timeout, returns the incomplete
    /// spans.
    pub(crate) async fn trace(
        &self,
        trace: &str,
        is_complete: impl Fn(&[Span]) -> bool,
    ) -> Vec<Span> {
        let wait = Wait::up_to(WAIT_TIMEOUT);
        loop {
            let mut spans = self.spans();
            spans.retain(|span| span.trace == trace);
            if is_complete(&spans) || wait.is_over() {
                return spans;
            }
            wait.pause().await;
        }
    }
}

#[tonic::async_trait]
impl TraceService for Receiver {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        pace(self.pause).await;
        self.record_traces(request.into_inner());
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

#[tonic::async_trait]
impl MetricsService for Receiver {
    async fn export(
        &self,
        request: Request<ExportMetricsServiceRequest>,
    ) -> Result<Response<ExportMetricsServiceResponse>, Status> {
        pace(self.pause).await;
        self.record_metrics(request.into_inner());
        Ok(Response::new(ExportMetricsServiceResponse::default()))
    }
}

async fn accept(listener: &TcpListener) -> std::io::Result<TcpStream> {
    listener.accept().await.map(|(stream, _)| stream)
}

/// `AGGREGATION_TEMPORALITY_CUMULATIVE`.
const CUMULATIVE: i32 = 2;

fn points(name: &str, data: &Data) -> Vec<(String, f64)> {
    let number = |point: &NumberDataPoint| {
        let value = match point.value {
            Some(number_data_point::Value::AsDouble(value)) => value,
            other => panic!("{name}: {other:?}"),
        };
        assert!(point.time_unix_nano > point.start_time_unix_nano, "{name}");
        (
            series_name(name, &attribute_strings(&point.attributes)),
            value,
        )
    };

    match data {
        Data::Gauge(gauge) => gauge.data_points.iter().map(number).collect(),
        Data::Sum(sum) => {
            assert_eq!(sum.aggregation_temporality, CUMULATIVE, "{name}");
            assert!(sum.is_monotonic, "{name}");
            let has_start = |point: &NumberDataPoint| point.start_time_unix_nano > 0;
            assert!(sum.data_points.iter().all(has_start), "{name}");
            sum.data_points.iter().map(number).collect()
        }
        Data::Histogram(histogram) => {
            assert_eq!(histogram.aggregation_temporality, CUMULATIVE, "{name}");
            histogram
                .data_points
                .iter()
                .flat_map(|point| buckets(name, point))
                .collect()
        }
        other => panic!("{name}: {other:?}"),
    }
}

/// Converts a histogram to Prometheus series.
fn buckets(name: &str, point: &HistogramDataPoint) -> Vec<(String, f64)> {
    let labels = attribute_strings(&point.attributes);
    assert_eq!(
        point.bucket_counts.len(),
        point.explicit_bounds.len() + 1,
        "{name}"
    );

    let bounds = point
        .explicit_bounds
        .iter()
        .map(f64::to_string)
        .chain(["+Inf".to_owned()]);
    let mut below = 0;
    let buckets = bounds.zip(&point.bucket_counts).map(|(bound, count)| {
        below += count;
        let mut labels = labels.clone();
        labels.push(("le".to_owned(), bound));
        (
            series_name(&format!("{name}_bucket"), &labels),
            below as f64,
        )
    });
    let mut series: Vec<_> = buckets.collect();
    assert_eq!(below, point.count, "{name}");

    let own = |end: &str| series_name(&format!("{name}{end}"), &labels);
    series.push((own("_count"), point.count as f64));
    series.push((own("_sum"), point.sum.expect("a sum")));
    series
}

fn series_name(name: &str, labels: &[(String, String)]) -> String {
    let labels: Vec<String> = labels
        .iter()
        .map(|(key, value)| format!("{key}=\"{value}\""))
        .collect();
    if labels.is_empty() {
        name.to_owned()
    } else {
        format!("{name}{{{}}}", labels.join(","))
    }
}

fn attribute_strings(attributes: &[KeyValue]) -> Vec<(String, String)> {
    let text =
        |value: &Option<AnyValue>| match value.as_ref().and_then(|value| value.value.as_ref()) {
            Some(Value::StringValue(text)) => text.clone(),
            Some(Value::IntValue(number)) => number.to_string(),
            other => format!("{other:?}"),
        };
    attributes
        .iter()
        .map(|attribute| (attribute.key.clone(), text(&attribute.value)))
        .collect()
}
