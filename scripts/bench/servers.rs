//! Sets up the two compared servers: files, configuration and key.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use keswick_test_services::ports::free_port;

use crate::Failure;
use crate::client::{Credentials, Target};
use crate::operation::OperationPayloads;
use crate::process::Server;

/// Time for a started server to settle before its memory is measured.
const SETTLE: Duration = Duration::from_millis(500);

/// What the measured program is compared with.
#[derive(Clone, Copy)]
pub(crate) enum Baseline<'a> {
    /// The bare server at this path.
    Bare(&'a Path),
    /// The same program without audit log and traces.
    Plain,
    /// Another build at this path, with the same settings.
    Build(&'a Path),
}

/// How the servers are started.
pub(crate) struct Settings<'a> {
    /// Directory for all files. The caller removes it.
    pub(crate) directory: &'a Path,
    /// The measured program.
    pub(crate) kes: &'a Path,
    pub(crate) against: Baseline<'a>,
    /// Whether the measured server writes an audit log.
    pub(crate) has_audit: bool,
    /// Receiver to which the measured server sends traces of 1 % of the requests, if any.
    pub(crate) traces: Option<SocketAddr>,
}

/// The measured server and the one that it is compared with.
pub(crate) struct Servers {
    against: String,
    pub(crate) ours: Server,
    pub(crate) other: Server,
    idle_rss_kib: u64,
    has_audit: bool,
    has_traces: bool,
}

impl Servers {
    /// Starts both servers and prepares the requests.
    pub(crate) async fn start(
        settings: &Settings<'_>,
        credentials: &Credentials,
    ) -> Result<(Self, OperationPayloads), Failure> {
        let directory = settings.directory;
        let (certificate, key) = (directory.join("server.crt"), directory.join("server.key"));
        std::fs::write(&certificate, credentials.server_certificate_pem())?;
        std::fs::write(&key, credentials.server_key_pem().expose())?;

        let ours = start_measured_server(settings, credentials, "kes").await?;
        tokio::time::sleep(SETTLE).await;
        let idle_rss_kib = ours.pid().rss_kib()?;
        let requests = OperationPayloads::prepare(&mut ours.target.connect_http1().await?)
            .await
            .map_err(|error| ours.error_with_output(&error.to_string()))?;

        let (against, other) = match settings.against {
            Baseline::Bare(program) => {
                let target = Target::new(free_address(), credentials)?;
                let mut command = Command::new(program);
                command.arg("--address").arg(target.address.to_string());
                command.arg("--cert").arg(&certificate);
                command.arg("--key").arg(&key);
                for (operation, size) in requests.response_sizes() {
                    command.arg("--body").arg(format!("{operation}={size}"));
                }
                let log = directory.join("bare.log");
                let started = Server::start(&mut command, target, &log).await?;
                (
                    "bare actix-web, the same TLS and answers of the same size".to_owned(),
                    started,
                )
            }
            Baseline::Plain => {
                let plain = Settings {
                    has_audit: false,
                    traces: None,
                    ..*settings
                };
                let started = start_measured_server(&plain, credentials, "plain").await?;
                ("the same without audit log and traces".to_owned(), started)
            }
            Baseline::Build(program) => {
                let build = Settings {
                    kes: program,
                    ..*settings
                };
                let started = start_measured_server(&build, credentials, "build").await?;
                (format!("{}, set up alike", program.display()), started)
            }
        };
        requests
            .check(&mut other.target.connect_http1().await?)
            .await
            .map_err(|error| other.error_with_output(&error.to_string()))?;
        let servers = Self {
            against,
            ours,
            other,
            idle_rss_kib,
            has_audit: settings.has_audit,
            has_traces: settings.traces.is_some(),
        };
        Ok((servers, requests))
    }

    /// Describes the setup, and the startup time and memory of both servers before the load.
    pub(crate) fn describe(&self) -> Result<String, Failure> {
        let word = |is_on| if is_on { "on" } else { "off" };
        let (audit, traces) = (word(self.has_audit), word(self.has_traces));
        Ok(format!(
            "Server: `kes server`, fs keystore, key cached, audit log {audit}, traces {traces}. Against: \
             {}.\n\
             Start-up until TLS is accepted: {:.1} ms (other: {:.1} ms). Idle RSS: {} (other: {}).",
            self.against,
            milliseconds(self.ours.start_up),
            milliseconds(self.other.start_up),
            mebibytes(self.idle_rss_kib),
            mebibytes(self.other.pid().rss_kib()?),
        ))
    }

    /// Describes the memory use of both servers after the load.
    pub(crate) fn describe_end(&self) -> Result<String, Failure> {
        let ours = mebibytes(self.ours.pid().rss_kib()?);
        let other = mebibytes(self.other.pid().rss_kib()?);
        Ok(format!("RSS after the load: {ours} (other: {other})."))
    }

    /// Returns `error` with the last lines of both servers' output appended.
    pub(crate) fn with_server_output(&self, error: &Failure) -> Failure {
        let ours = self.ours.error_with_output("kes server:");
        let other = self.other.error_with_output("the other one:");
        format!("{error}\n{ours}\n{other}").into()
    }
}

/// Starts the measured program. `name` is the base name of its configuration and log files.
async fn start_measured_server(
    settings: &Settings<'_>,
    credentials: &Credentials,
    name: &str,
) -> Result<Server, Failure> {
    let directory = settings.directory;
    let target = Target::new(free_address(), credentials)?;
    let config = directory.join(format!("{name}.yml"));
    std::fs::write(&config, configuration(settings, &target, credentials, name))?;
    let mut command = Command::new(settings.kes);
    command.arg("server").arg("--config").arg(&config);
    Server::start(&mut command, target, &directory.join(format!("{name}.log"))).await
}

fn configuration(
    settings: &Settings<'_>,
    target: &Target,
    credentials: &Credentials,
    name: &str,
) -> String {
    let directory = settings.directory;
    let audit = if settings.has_audit { "on" } else { "off" };
    let durable = if settings.has_audit {
        durable_audit(&directory.join(format!("{name}.jsonl")))
    } else {
        String::new()
    };
    let traces = settings.traces.map(sampled_traces).unwrap_or_default();
    let directory = directory.display();
    format!(
        "version: v1\n\
         address: {address}\n\
         admin:\n  identity: {admin}\n\
         tls:\n  key: {directory}/server.key\n  cert: {directory}/server.crt\n\
         cache:\n  expiry:\n    any: 5m\n    unused: 5m\n\
         log:\n  error: on\n  audit: {audit}\n\
         keystore:\n  fs:\n    path: {directory}/keys\n\
         {durable}{traces}",
        address = target.address,
        admin = credentials.admin_identity(),
    )
}

/// Returns a configuration section that requires an audit record in `file` for every response.
pub(crate) fn durable_audit(file: &Path) -> String {
    let file = file.display();
    format!("audit:\n  mode: required\n  file:\n    path: {file}\n")
}

/// Returns a configuration section that traces 1 % of the requests.
pub(crate) fn sampled_traces(receiver: SocketAddr) -> String {
    format!(
        "telemetry:\n  traces:\n    endpoint: http://{receiver}\n    protocol: http\n    sampling: 0.01\n"
    )
}

/// Returns a local address with an unused port.
pub(crate) fn free_address() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()))
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

fn mebibytes(kib: u64) -> String {
    let (whole, tenth) = (kib / 1024, kib % 1024 * 10 / 1024);
    format!("{whole}.{tenth} MiB")
}
