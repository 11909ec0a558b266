//! Merges and validates the telemetry settings from the configuration file and the environment.
//!
//! The file takes precedence. A setting can have several environment variables, so most fields of
//! the environment are lists. [`IgnoredVariables::first_valid`] returns the value of the first
//! variable that parses, and records a warning for each invalid variable before it.

use std::time::Duration;

use http::Uri;
use keswick_base::limits::METRIC_EXPORT_INTERVAL_MIN;
use keswick_base::secret::SecretString;
use keswick_telemetry::otlp::Protocol;
use keswick_telemetry::traces::Sampling;
use percent_encoding::percent_decode_str;

use super::environment::{Environment, ExportEnvironment, IgnoredVariables};
use super::file::{self, RawExportConfig};
use super::{ExportConfig, MetricsConfig, RawTelemetryConfig, TelemetryConfig, TracesConfig};
use crate::error::ConfigError;

/// Default timeout for one export of traces or metrics, as in the OpenTelemetry specification.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Default interval between metric exports, as in the OpenTelemetry specification.
const METRIC_EXPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Default value of `service.name`.
const SERVICE_DEFAULT: &str = "kes";

/// Default fraction of requests that are traced. OpenTelemetry traces all requests by default, but
/// that would cost more than serving them from the key cache.
const RATIO_DEFAULT: f64 = 0.01;

/// Standard port of OTLP over gRPC.
const GRPC_PORT: u16 = 4317;

/// A kind of telemetry data: traces or metrics.
struct Signal {
    /// Path of the signal's configuration section.
    section: &'static str,
    /// URL path to which this signal is sent when using OTLP over HTTP.
    path: &'static str,
}

const TRACES: Signal = Signal {
    section: file::TRACES,
    path: "/v1/traces",
};

const METRICS: Signal = Signal {
    section: file::METRICS,
    path: "/v1/metrics",
};

/// Source of an endpoint setting. Determines how the URL's path is interpreted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    File,
    /// A variable that applies only to traces or only to metrics.
    OneSignal,
    /// A variable that applies to both traces and metrics.
    AllSignals,
}

impl RawTelemetryConfig {
    /// Builds the telemetry configuration from the file and the environment.
    ///
    /// # Errors
    ///
    /// [`ConfigError::Telemetry`] if a setting of the file is inconsistent with another setting.
    pub(crate) fn resolve(self) -> Result<TelemetryConfig, ConfigError> {
        let environment = self.environment;
        let mut variables = IgnoredVariables::default();

        let traces = self
            .traces
            .export
            .resolve(&environment.traces, &TRACES, &mut variables)?;
        let metrics =
            self.metrics
                .export
                .resolve(&environment.metrics, &METRICS, &mut variables)?;

        let resource = if traces.is_some() || metrics.is_some() {
            resolve_resource(self.service, self.attributes, &environment, &mut variables)
        } else {
            Vec::new()
        };

        Ok(TelemetryConfig {
            traces: match traces {
                Some(export) => Some(TracesConfig {
                    export: export.with_resource(resource.clone()),
                    sampling: resolve_sampling(self.traces.sampling, &environment, &mut variables)?,
                }),
                None => None,
            },
            metrics: metrics.map(|export| MetricsConfig {
                export: export.with_resource(resource),
                interval: resolve_interval(self.metrics.interval, &environment, &mut variables),
            }),
            metric_keys: self.metric_keys,
            warnings: variables.into_warnings(),
        })
    }
}

impl ExportConfig {
    fn with_resource(self, resource: Vec<(String, String)>) -> Self {
        Self { resource, ..self }
    }
}

impl RawExportConfig {
    /// Builds the export settings for `signal`, without resource attributes. Returns `None` if the
    /// signal is not exported.
    fn resolve(
        self,
        environment: &ExportEnvironment,
        signal: &Signal,
        variables: &mut IgnoredVariables,
    ) -> Result<Option<ExportConfig>, ConfigError> {
        let has_endpoint = !self.endpoint.is_empty()
            || !environment.endpoint.is_empty()
            || !environment.common_endpoint.is_empty();
        if environment.is_disabled || !has_endpoint {
            return Ok(None);
        }

        let protocol = self.protocol.or_else(|| {
            variables.first_valid(&environment.protocol, |text| {
                let unknown = || "is neither 'grpc' nor 'http/protobuf'".to_owned();
                parse_protocol(text).ok_or_else(unknown)
            })
        });

        let endpoint_and_protocol = if self.endpoint.is_empty() {
            endpoint_from_environment(environment, protocol, signal, variables)
        } else {
            let key = format!("{}.endpoint", signal.section);
            let result = full_endpoint(&self.endpoint, protocol, Origin::File, signal);
            Some(result.map_err(|problem| invalid(&key, &problem))?)
        };
        let Some((endpoint, protocol)) = endpoint_and_protocol else {
            return Ok(None);
        };

        Ok(Some(ExportConfig {
            endpoint,
            protocol,
            headers: match self.headers {
                headers if headers.is_empty() => variables
                    .first_valid(&environment.headers, parse_headers)
                    .unwrap_or_default(),
                headers => headers,
            },
            ca: match self.ca {
                ca if ca.is_empty() => environment.certificate.as_ref().map(Into::into),
                ca => Some(ca.into()),
            },
            timeout: match self.timeout {
                Some(timeout) => timeout,
                None => variables
                    .first_valid(&environment.timeout, parse_millis)
                    .unwrap_or(EXPORT_TIMEOUT),
            },
            resource: Vec::new(),
        }))
    }
}

/// Returns the export URL and its protocol from the variable of `signal`, or else from the variable
/// for all signals. Returns `None` if neither is valid.
fn endpoint_from_environment(
    environment: &ExportEnvironment,
    protocol: Option<Protocol>,
    signal: &Signal,
    variables: &mut IgnoredVariables,
) -> Option<(String, Protocol)> {
    let parse_own = |text: &str| full_endpoint(text, protocol, Origin::OneSignal, signal);
    let parse_common = |text: &str| full_endpoint(text, protocol, Origin::AllSignals, signal);
    variables
        .first_valid(&environment.endpoint, parse_own)
        .or_else(|| variables.first_valid(&environment.common_endpoint, parse_common))
}

/// Parses `grpc`, `http` or `http/protobuf`. JSON over HTTP is not supported.
pub(super) fn parse_protocol(text: &str) -> Option<Protocol> {
    match text {
        "grpc" => Some(Protocol::Grpc),
        "http" | "http/protobuf" => Some(Protocol::Http),
        _ => None,
    }
}

/// Parses and validates an endpoint URL. The error never quotes the URL, which may contain a
/// password.
pub(super) fn parse_endpoint(text: &str, protocol: Option<Protocol>) -> Result<Uri, String> {
    const FORM: &str = "is not of the form http://HOST:PORT or https://HOST:PORT";
    let uri: Uri = text.parse().map_err(|_| FORM.to_owned())?;
    let authority = uri.authority().map_or("", |authority| authority.as_str());
    if !matches!(uri.scheme_str(), Some("http" | "https")) || uri.host().is_none_or(str::is_empty) {
        return Err(FORM.to_owned());
    }

    if authority.contains('@') {
        return Err("must not contain credentials; use 'headers'".to_owned());
    }
    if uri.query().is_some() {
        return Err("must not contain a query".to_owned());
    }

    let has_path = !matches!(uri.path(), "" | "/");
    if has_path && protocol_of(&uri, protocol) == Protocol::Grpc {
        return Err(
            "must not contain a path for gRPC; did you mean the protocol 'http'?".to_owned(),
        );
    }

    Ok(uri)
}

/// Returns the configured protocol, or infers it from the port if `configured` is `None`.
fn protocol_of(uri: &Uri, configured: Option<Protocol>) -> Protocol {
    let by_port = || match uri.port_u16() {
        Some(GRPC_PORT) => Protocol::Grpc,
        _ => Protocol::Http,
    };
    configured.unwrap_or_else(by_port)
}

/// Returns the full export URL and its protocol.
fn full_endpoint(
    text: &str,
    protocol: Option<Protocol>,
    origin: Origin,
    signal: &Signal,
) -> Result<(String, Protocol), String> {
    let uri = parse_endpoint(text, protocol)?;
    let protocol = protocol_of(&uri, protocol);

    let base = text.trim_end_matches('/');
    let has_path = !matches!(uri.path(), "" | "/");
    let endpoint = match (protocol, origin) {
        (Protocol::Grpc, _) => base.to_owned(),
        (Protocol::Http, Origin::OneSignal) => text.to_owned(),
        (Protocol::Http, Origin::File) if has_path => text.to_owned(),
        // The URL already ends with the signal's path, so don't append it again.
        (Protocol::Http, Origin::AllSignals) if base.ends_with(signal.path) => base.to_owned(),
        (Protocol::Http, Origin::File | Origin::AllSignals) => format!("{base}{}", signal.path),
    };
    Ok((endpoint, protocol))
}

fn parse_headers(text: &str) -> Result<Vec<(String, SecretString)>, String> {
    Ok(parse_key_value_pairs(text)?
        .into_iter()
        .map(|(name, value)| (name.to_ascii_lowercase(), SecretString::new(value)))
        .collect())
}

/// Parses a positive number of milliseconds.
fn parse_millis(text: &str) -> Result<Duration, String> {
    match text.parse() {
        Ok(millis @ 1..) => Ok(Duration::from_millis(millis)),
        _ => Err("must be a number of milliseconds greater than 0".to_owned()),
    }
}

fn resolve_interval(
    configured: Option<Duration>,
    environment: &Environment,
    variables: &mut IgnoredVariables,
) -> Duration {
    let parse = |text: &str| {
        let interval = parse_millis(text)?;
        if interval < METRIC_EXPORT_INTERVAL_MIN {
            Err("must be at least 1000 ms".to_owned())
        } else {
            Ok(interval)
        }
    };
    configured
        .or_else(|| variables.first_valid(&environment.interval, parse))
        .unwrap_or(METRIC_EXPORT_INTERVAL)
}

/// Parses a sampling ratio between 0 and 1.
pub(super) fn parse_ratio(text: &str) -> Result<f64, String> {
    text.parse()
        .ok()
        .filter(|ratio| (0.0..=1.0).contains(ratio))
        .ok_or_else(|| "must be a number between 0 and 1".to_owned())
}

/// An OpenTelemetry sampler, which selects the requests that are traced.
struct Sampler {
    /// Fraction of requests to trace, or `None` if `OTEL_TRACES_SAMPLER_ARG` supplies it.
    ratio: Option<f64>,
    /// Whether the caller's sampling decision takes precedence over the ratio.
    follows_caller: bool,
}

impl Sampler {
    fn parent_based(ratio: f64) -> Self {
        Self {
            ratio: Some(ratio),
            follows_caller: true,
        }
    }

    /// Parses a value of `OTEL_TRACES_SAMPLER`.
    fn parse(text: &str) -> Result<Self, String> {
        let ratio = match text {
            "always_on" | "parentbased_always_on" => Some(1.0),
            "always_off" | "parentbased_always_off" => Some(0.0),
            "traceidratio" | "parentbased_traceidratio" => None,
            _ => return Err("is not a known sampler".to_owned()),
        };
        Ok(Self {
            ratio,
            follows_caller: text.starts_with("parentbased_"),
        })
    }
}

fn resolve_sampling(
    configured: Option<f64>,
    environment: &Environment,
    variables: &mut IgnoredVariables,
) -> Result<Sampling, ConfigError> {
    let sampler = configured
        .map(Sampler::parent_based)
        .or_else(|| variables.first_valid(&environment.sampler, Sampler::parse))
        .unwrap_or(Sampler::parent_based(RATIO_DEFAULT));

    // The specification's default for `OTEL_TRACES_SAMPLER_ARG` is 1.
    let ratio = sampler
        .ratio
        .or_else(|| variables.first_valid(&environment.sampler_argument, parse_ratio))
        .unwrap_or(1.0);

    Sampling::new(ratio, sampler.follows_caller).ok_or_else(|| {
        invalid(
            "telemetry.traces.sampling",
            "must be a number between 0 and 1",
        )
    })
}

fn resolve_resource(
    service: String,
    attributes: Vec<(String, String)>,
    environment: &Environment,
    variables: &mut IgnoredVariables,
) -> Vec<(String, String)> {
    let mut resource = variables
        .first_valid(&environment.resource, parse_key_value_pairs)
        .unwrap_or_default();

    let mut set = |key: String, value: String| {
        resource.retain(|(existing, _)| *existing != key);
        resource.push((key, value));
    };
    for (key, value) in attributes {
        set(key, value);
    }

    if !service.is_empty() {
        set("service.name".to_owned(), service);
    } else if let Some(service) = &environment.service {
        set("service.name".to_owned(), service.clone());
    }
    if !resource.iter().any(|(key, _)| key == "service.name") {
        resource.push(("service.name".to_owned(), SERVICE_DEFAULT.to_owned()));
    }

    resource
}

/// Parses `k=v,k=v`. Values are percent-encoded as in W3C Baggage.
fn parse_key_value_pairs(text: &str) -> Result<Vec<(String, String)>, String> {
    text.split(',')
        .map(str::trim)
        .filter(|pair| !pair.is_empty())
        .map(|pair| {
            let (key, value) = pair.split_once('=')?;
            let value = percent_decode_str(value.trim()).decode_utf8().ok()?;
            let key = key.trim();
            (!key.is_empty()).then(|| (key.to_owned(), value.into_owned()))
        })
        .collect::<Option<Vec<_>>>()
        .ok_or_else(|| "is not of the form k=v,k=v".to_owned())
}

fn invalid(key: &str, problem: &str) -> ConfigError {
    ConfigError::Telemetry {
        key: key.to_owned(),
        problem: problem.to_owned(),
    }
}
