//! Tests of the `telemetry` section and the OpenTelemetry environment variables.
//!
//! The helpers take `more`, which is YAML that is appended to a valid file, and the names and
//! values of the environment variables.

use keswick_base::trace::RequestTrace;
use keswick_telemetry::otlp::Protocol;

use super::*;
use crate::telemetry::{MetricsConfig, TracesConfig};

fn telemetry(more: &str, variables: &[(&str, &str)]) -> Result<TelemetryConfig, String> {
    let env = |name: &str| {
        variables
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, value)| (*value).to_owned())
    };
    parse(valid_file_with(more).as_bytes(), &env)
        .map(|config| config.telemetry)
        .map_err(|error| error.to_string())
}

fn traces_config(more: &str, variables: &[(&str, &str)]) -> Result<Option<TracesConfig>, String> {
    telemetry(more, variables).map(|telemetry| telemetry.traces)
}

fn enabled_traces(more: &str, variables: &[(&str, &str)]) -> TracesConfig {
    traces_config(more, variables)
        .unwrap_or_else(|error| panic!("{error}"))
        .expect("traces are on")
}

const SECTION: &str = "telemetry:\n  service: own\n  traces:\n    endpoint: https://file:4317\n    \
                       timeout: 3s\n    headers: { a: \"b\\n\" }\n    sampling: 1\n    \
                       tls: { ca: file.crt }\n";

const VARIABLES: [(&str, &str); 7] = [
    ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://all:4318"),
    ("OTEL_EXPORTER_OTLP_TIMEOUT", "2500"),
    ("OTEL_EXPORTER_OTLP_HEADERS", "api-key=x%20y,b=c"),
    ("OTEL_EXPORTER_OTLP_CERTIFICATE", "all.crt"),
    ("OTEL_SERVICE_NAME", "env"),
    ("OTEL_RESOURCE_ATTRIBUTES", "service.name=attr,zone=1"),
    ("OTEL_TRACES_SAMPLER", "always_off"),
];

fn headers(traces: &TracesConfig) -> Vec<(&str, &str)> {
    traces
        .export
        .headers
        .iter()
        .map(|(name, value)| (name.as_str(), value.expose()))
        .collect()
}

fn is_sampled(traces: &TracesConfig) -> bool {
    traces.sampling.should_sample(&RequestTrace::begin(None))
}

#[test]
fn without_an_endpoint_nothing_is_traced() {
    for (more, variables) in [
        ("", &[][..]),
        ("telemetry:\n", &[]),
        ("telemetry:\n  traces:\n    sampling: 1\n", &[]),
        (
            "",
            &[
                ("OTEL_SERVICE_NAME", "x"),
                ("OTEL_EXPORTER_OTLP_ENDPOINT", " "),
            ],
        ),
        (SECTION, &[("OTEL_SDK_DISABLED", "true")]),
        (SECTION, &[("OTEL_TRACES_EXPORTER", "none")]),
        (SECTION, &[("OTEL_TRACES_EXPORTER", "console,zipkin")]),
    ] {
        assert!(
            traces_config(more, variables).expect(more).is_none(),
            "{more}"
        );
    }
}

#[test]
fn the_file_takes_precedence_over_variables() {
    let traces = enabled_traces(SECTION, &VARIABLES);
    assert_eq!(traces.export.endpoint, "https://file:4317");
    assert_eq!(traces.export.protocol, Protocol::Grpc);
    assert_eq!(traces.export.timeout, Duration::from_secs(3));
    assert_eq!(headers(&traces), [("a", "b")]);
    assert_eq!(traces.export.ca.as_deref(), Some(Path::new("file.crt")));
    let resource = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    assert_eq!(
        traces.export.resource,
        [resource("zone", "1"), resource("service.name", "own")]
    );
    assert!(is_sampled(&traces));

    let traces = enabled_traces("", &VARIABLES);
    assert_eq!(traces.export.endpoint, "http://all:4318/v1/traces");
    assert_eq!(traces.export.protocol, Protocol::Http);
    assert_eq!(traces.export.timeout, Duration::from_millis(2500));
    assert_eq!(headers(&traces), [("api-key", "x y"), ("b", "c")]);
    assert_eq!(traces.export.ca.as_deref(), Some(Path::new("all.crt")));
    assert_eq!(
        traces.export.resource,
        [resource("zone", "1"), resource("service.name", "env")]
    );
    assert!(!is_sampled(&traces));
}

#[test]
fn the_endpoint_path_depends_on_the_protocol() {
    let traces_endpoint = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";
    for (variables, endpoint, protocol) in [
        (
            &[(traces_endpoint, "http://t:1")][..],
            "http://t:1",
            Protocol::Http,
        ),
        (
            &[(traces_endpoint, "http://t:4317/")],
            "http://t:4317",
            Protocol::Grpc,
        ),
        (
            &[
                (traces_endpoint, "http://t:4317/x"),
                ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
            ],
            "http://t:4317/x",
            Protocol::Http,
        ),
        (
            &[
                ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://t:1/"),
                ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
            ],
            "http://t:1",
            Protocol::Grpc,
        ),
        // The endpoint for all signals is a base URL, so the path for traces is appended.
        (
            &[("OTEL_EXPORTER_OTLP_ENDPOINT", "http://t:1/otlp")],
            "http://t:1/otlp/v1/traces",
            Protocol::Http,
        ),
    ] {
        let traces = enabled_traces("", variables);
        assert_eq!(
            (&*traces.export.endpoint, traces.export.protocol),
            (endpoint, protocol)
        );
    }
}

#[test]
fn an_invalid_variable_is_ignored_with_a_warning() {
    const ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://t:4317");
    let plain = enabled_traces("", &[ENDPOINT]);

    for (name, value) in [
        ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "t:4317"),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json"),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "3s"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "secret"),
        ("OTEL_TRACES_SAMPLER", "xray"),
        ("OTEL_RESOURCE_ATTRIBUTES", "a"),
    ] {
        let telemetry = telemetry("", &[ENDPOINT, (name, value)]).expect(name);
        let [warning] = &telemetry.warnings[..] else {
            panic!("{name}: {:?}", telemetry.warnings);
        };
        let ignored = format!("{name} ignored: value ");
        assert!(warning.starts_with(&ignored), "{warning}");
        assert!(!warning.contains("secret"), "{warning}");

        let export = telemetry.traces.expect("traces are on").export;
        assert_eq!(export.endpoint, plain.export.endpoint);
        assert_eq!(export.protocol, plain.export.protocol);
        assert_eq!(export.timeout, plain.export.timeout);
        assert_eq!(export.resource, plain.export.resource);
        assert!(export.headers.is_empty());
    }

    let sampler = ("OTEL_TRACES_SAMPLER", "traceidratio");
    let argument = ("OTEL_TRACES_SAMPLER_ARG", "2");
    let telemetry = telemetry("", &[ENDPOINT, sampler, argument]).expect("valid");
    assert!(telemetry.warnings[0].starts_with("OTEL_TRACES_SAMPLER_ARG "));
    assert!(is_sampled(&telemetry.traces.expect("traces are on")));
}

#[test]
fn key_usage_metrics_are_optional_and_bounded() {
    let keys = |more: &str| {
        parse(valid_file_with(more).as_bytes(), &|_: &str| None)
            .map(|config| config.telemetry.metric_keys)
            .map_err(|error| error.to_string())
    };
    assert_eq!(keys(""), Ok(0));
    assert_eq!(keys("telemetry:\n  metrics:\n    keys: 1000\n"), Ok(1000));
    for wrong in ["1001", "-1", "all"] {
        let error = keys(&format!("telemetry:\n  metrics:\n    keys: {wrong}\n")).expect_err(wrong);
        assert!(
            error.contains("'telemetry.metrics.keys' must be a number between 0 and 1000"),
            "{error}"
        );
    }
}

fn metrics_config(more: &str, variables: &[(&str, &str)]) -> Option<MetricsConfig> {
    telemetry(more, variables)
        .unwrap_or_else(|error| panic!("{error}"))
        .metrics
}

#[test]
fn metric_export_is_configured_independently_of_traces() {
    const FILE: &str = "telemetry:\n  metrics:\n    endpoint: http://file:1\n    interval: 5s\n";
    const ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_METRICS_ENDPOINT", "http://m:4317");
    let metrics = metrics_config(FILE, &[ENDPOINT]).expect("an export");
    assert_eq!(metrics.export.endpoint, "http://file:1/v1/metrics");
    assert_eq!(metrics.interval, Duration::from_secs(5));
    assert!(traces_config(FILE, &[ENDPOINT]).expect("valid").is_none());

    let interval = ("OTEL_METRIC_EXPORT_INTERVAL", "1500");
    let headers = ("OTEL_EXPORTER_OTLP_METRICS_HEADERS", "a=b");
    let metrics = metrics_config("", &[ENDPOINT, interval, headers]).expect("an export");
    assert_eq!(metrics.export.endpoint, "http://m:4317");
    assert_eq!(metrics.export.protocol, Protocol::Grpc);
    assert_eq!(metrics.export.headers.len(), 1);
    assert_eq!(metrics.interval, Duration::from_millis(1500));
    let metrics = metrics_config("", &[ENDPOINT]).expect("an export");
    assert_eq!(metrics.interval, Duration::from_secs(60));

    let both = metrics_config("", &VARIABLES).expect("an export");
    assert_eq!(both.export.endpoint, "http://all:4318/v1/metrics");
    assert_eq!(
        both.export.resource,
        enabled_traces("", &VARIABLES).export.resource
    );

    for off in [
        ("OTEL_SDK_DISABLED", "true"),
        ("OTEL_METRICS_EXPORTER", "none"),
        ("OTEL_METRICS_EXPORTER", "prometheus"),
    ] {
        assert!(metrics_config(FILE, &[off]).is_none(), "{off:?}");
    }
    let listed = ("OTEL_METRICS_EXPORTER", "prometheus, otlp");
    assert!(metrics_config(FILE, &[listed]).is_some());

    for (wrong, problem) in [
        ("999", "must be at least 1000 ms"),
        ("1s", "must be a number of milliseconds"),
    ] {
        let interval = ("OTEL_METRIC_EXPORT_INTERVAL", wrong);
        let telemetry = telemetry("", &[ENDPOINT, interval]).expect(wrong);
        assert!(telemetry.warnings[0].contains(problem));
        let metrics = telemetry.metrics.expect("an export");
        assert_eq!(metrics.interval, Duration::from_secs(60));
    }

    for (more, variables, problem) in [
        (
            "telemetry:\n  metrics:\n    interval: 1ms\n",
            [ENDPOINT, interval],
            "'telemetry.metrics.interval' must be at least 1s",
        ),
        (
            "telemetry:\n  metrics:\n    timeout: 0s\n",
            [ENDPOINT, interval],
            "'telemetry.metrics.timeout' must be greater than 0",
        ),
    ] {
        let error = telemetry(more, &variables).err().expect(problem);
        assert!(error.contains(problem), "{error}");
    }
}
