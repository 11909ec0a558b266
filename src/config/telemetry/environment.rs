//! Reads the OpenTelemetry environment variables for traces and metrics.

use keswick_base::secret::SecretString;

use crate::env::Lookup;

/// The OpenTelemetry environment variables that are set. As the specification requires, an empty
/// variable counts as unset.
#[derive(Default)]
pub(super) struct Environment {
    pub(super) service: Option<String>,
    pub(super) resource: Vec<Variable>,
    pub(super) sampler: Vec<Variable>,
    pub(super) sampler_argument: Vec<Variable>,
    /// Metric export interval in milliseconds.
    pub(super) interval: Vec<Variable>,
    pub(super) traces: ExportEnvironment,
    pub(super) metrics: ExportEnvironment,
}

/// Name and value of an environment variable. If several variables control the same setting, the
/// first valid one wins.
pub(super) type Variable = (&'static str, SecretString);

/// Warnings about invalid environment variables. As the OpenTelemetry specification requires, such
/// variables count as unset.
#[derive(Default)]
pub(super) struct IgnoredVariables(Vec<String>);

impl IgnoredVariables {
    /// Returns the first value in `variables` that `parse` accepts. Records a warning for each
    /// rejected value.
    pub(super) fn first_valid<T>(
        &mut self,
        variables: &[Variable],
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Option<T> {
        variables
            .iter()
            .find_map(|(name, value)| match parse(value.expose().trim()) {
                Ok(parsed) => Some(parsed),
                Err(problem) => {
                    // Never log the value, which may be a password.
                    let warning = format!("{name} ignored: value {problem}");
                    // Avoid duplicates: some variables apply to both traces and metrics.
                    if !self.0.contains(&warning) {
                        self.0.push(warning);
                    }
                    None
                }
            })
    }

    pub(super) fn into_warnings(self) -> Vec<String> {
        self.0
    }
}

/// Variables that configure the export of one signal (traces or metrics).
#[derive(Default)]
pub(super) struct ExportEnvironment {
    pub(super) is_disabled: bool,
    /// Full URL of the receiver for this signal.
    pub(super) endpoint: Vec<Variable>,
    /// Base URL of the receiver for all signals.
    pub(super) common_endpoint: Vec<Variable>,
    pub(super) protocol: Vec<Variable>,
    pub(super) headers: Vec<Variable>,
    pub(super) timeout: Vec<Variable>,
    pub(super) certificate: Option<String>,
}

/// Names of the signal-specific environment variables, for either traces or metrics.
struct SignalVariableNames {
    exporter: &'static str,
    endpoint: &'static str,
    protocol: &'static str,
    headers: &'static str,
    timeout: &'static str,
    certificate: &'static str,
}

const TRACES: SignalVariableNames = SignalVariableNames {
    exporter: "OTEL_TRACES_EXPORTER",
    endpoint: "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT",
    protocol: "OTEL_EXPORTER_OTLP_TRACES_PROTOCOL",
    headers: "OTEL_EXPORTER_OTLP_TRACES_HEADERS",
    timeout: "OTEL_EXPORTER_OTLP_TRACES_TIMEOUT",
    certificate: "OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE",
};

const METRICS: SignalVariableNames = SignalVariableNames {
    exporter: "OTEL_METRICS_EXPORTER",
    endpoint: "OTEL_EXPORTER_OTLP_METRICS_ENDPOINT",
    protocol: "OTEL_EXPORTER_OTLP_METRICS_PROTOCOL",
    headers: "OTEL_EXPORTER_OTLP_METRICS_HEADERS",
    timeout: "OTEL_EXPORTER_OTLP_METRICS_TIMEOUT",
    certificate: "OTEL_EXPORTER_OTLP_METRICS_CERTIFICATE",
};

impl Environment {
    pub(super) fn read(env: Lookup<'_>) -> Self {
        let variable = |name: &'static str| variables(env, [name]);
        Self {
            service: get(env, "OTEL_SERVICE_NAME"),
            resource: variable("OTEL_RESOURCE_ATTRIBUTES"),
            sampler: variable("OTEL_TRACES_SAMPLER"),
            sampler_argument: variable("OTEL_TRACES_SAMPLER_ARG"),
            interval: variable("OTEL_METRIC_EXPORT_INTERVAL"),
            traces: ExportEnvironment::read(env, &TRACES),
            metrics: ExportEnvironment::read(env, &METRICS),
        }
    }
}

impl ExportEnvironment {
    fn read(env: Lookup<'_>, names: &SignalVariableNames) -> Self {
        let exporter = get(env, names.exporter);
        // The variable lists exporters, but only OTLP is supported.
        let lacks_otlp =
            exporter.is_some_and(|list| !list.split(',').any(|name| name.trim() == "otlp"));

        let is_sdk_disabled =
            get(env, "OTEL_SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"));

        let certificate = get(env, names.certificate);
        Self {
            is_disabled: is_sdk_disabled || lacks_otlp,
            endpoint: variables(env, [names.endpoint]),
            common_endpoint: variables(env, ["OTEL_EXPORTER_OTLP_ENDPOINT"]),
            protocol: variables(env, [names.protocol, "OTEL_EXPORTER_OTLP_PROTOCOL"]),
            headers: variables(env, [names.headers, "OTEL_EXPORTER_OTLP_HEADERS"]),
            timeout: variables(env, [names.timeout, "OTEL_EXPORTER_OTLP_TIMEOUT"]),
            certificate: certificate.or_else(|| get(env, "OTEL_EXPORTER_OTLP_CERTIFICATE")),
        }
    }
}

fn get(env: Lookup<'_>, name: &str) -> Option<String> {
    env(name).filter(|value| !value.trim().is_empty())
}

fn variables<const N: usize>(env: Lookup<'_>, names: [&'static str; N]) -> Vec<Variable> {
    names
        .into_iter()
        .filter_map(|name| Some((name, SecretString::new(get(env, name)?))))
        .collect()
}
