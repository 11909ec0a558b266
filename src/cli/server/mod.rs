//! `kes server`: starts a node, prints its startup banner, and handles signals until the node stops.

pub(crate) mod args;
pub(crate) mod check;
mod reload;
pub(crate) mod sidecar;

use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::mpsc;

use keswick_api::Reloader;
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::limits::SHUTDOWN_GRACE;
use keswick_base::tasks::supervision;
use keswick_base::text::redaction::redact_keys;
use keswick_crypto::api_key::ApiKey;
use keswick_node::{
    DEFAULT_ADDRESS, DevCredentials, EnabledProtections, FatalFailure, Node, NodeError,
    PreparedConfig, Telemetry, harden, listen_address, local_addresses, run_system,
};
use keswick_providers::rejected_credentials;
use keswick_telemetry::console::Console;
use keswick_telemetry::error_log::ErrorLog;
use keswick_telemetry::process::Uptime;
use keswick_telemetry::slog::Severity;
use keswick_telemetry::traces::TracingState;
use tokio::signal::unix::{Signal, SignalKind, signal};

use self::reload::ReloadTriggers;
use super::args::ServerArgs;
use super::connect::dev_trust;
use super::terminal::output::{ColorSupport, Output, Style, print_labeled_error};
use super::version;

/// Exit code used when an actor dies or a background task panics. MinIO KES doesn't use this code, so orchestrators
/// can recognize the cause.
const EXIT_INTERNAL_ERROR: u8 = 70;

/// Exit code used when a cluster node's disk fails. This is `EX_TEMPFAIL`, because the operator can repair the disk and
/// no acknowledged write is lost.
const EXIT_STORAGE_FAILED: u8 = 75;

/// Signal that a process receives when it writes beyond its file size limit.
const FILE_SIZE_LIMIT_SIGNAL: rustix::process::Signal = rustix::process::Signal::XFSZ;

/// Runs the server until a signal stops it, an actor dies, a background task panics or its storage fails.
pub(crate) fn run(args: &ServerArgs) -> ExitCode {
    #[cfg(debug_assertions)]
    apply_test_overrides();
    if args.check {
        return check::run(args);
    }

    if let Some(cache) = cache_directory() {
        rejected_credentials::remember_in(&cache);
    }

    let hardening = harden(!args.dev);
    let outcome = run_system(serve(args, hardening)).and_then(|outcome| outcome);
    match outcome {
        Ok(StopReason::Signal) => ExitCode::SUCCESS,
        Ok(StopReason::Died(death)) => {
            let (what, code) = match death {
                FatalFailure::Actor(actor) => (
                    format!("the {actor} actor stopped unexpectedly"),
                    EXIT_INTERNAL_ERROR,
                ),
                FatalFailure::Panic => {
                    ("a background task panicked".to_owned(), EXIT_INTERNAL_ERROR)
                }
                FatalFailure::Storage(reason) => (
                    format!("the storage of this node failed ({reason})"),
                    EXIT_STORAGE_FAILED,
                ),
            };
            print_exit_reason(&format!("{what}; exiting for a restart"));
            ExitCode::from(code)
        }
        Err(error) => {
            print_exit_reason(&error.to_string());
            ExitCode::FAILURE
        }
    }
}

/// Prints the reason for exiting to standard error, and waits at most `SHUTDOWN_GRACE` for the write.
///
/// The write runs on its own thread, so that the process exits even if standard error is blocked.
fn print_exit_reason(reason: &str) {
    let (done, told) = mpsc::channel::<()>();
    let text = reason.to_owned();
    let thread = std::thread::Builder::new().spawn(move || {
        print_labeled_error("Error:", &text);
        drop(done);
    });

    match thread {
        Ok(_) => {
            let _ = told.recv_timeout(SHUTDOWN_GRACE);
        }
        Err(_) => print_labeled_error("Error:", reason),
    }
}

/// Standard output and standard error of a running server. Writes go through the logging threads, so that a blocked
/// console doesn't delay signals and reloads.
struct OutputStreams {
    stdout: Console,
    stderr: Console,
}

impl OutputStreams {
    fn print(&self, text: &str) {
        self.stdout.write(text.to_owned());
    }

    /// Writes `text` to standard error, redacting API keys that were passed as names.
    fn print_stderr(&self, text: &str) {
        self.stderr.write(redact_keys(text).into_owned());
    }
}

/// Applies test overrides from environment variables. Tests can change the feature level to simulate a mixed-version
/// cluster, speed up the cluster clock, and make the election task panic.
#[cfg(debug_assertions)]
fn apply_test_overrides() {
    if let Some(file) = std::env::var_os("KES_TEST_PANIC_FILE") {
        keswick_raft::plant_election_panic(file.into());
    }

    let level = std::env::var("KES_TEST_LEVEL").ok();
    if let Some(level) = level.and_then(|level| level.parse().ok()) {
        keswick_state_machine::level::override_supported(level);
    }

    let millis = std::env::var("KES_TEST_HOUR_MS").ok();
    if let Some(millis) = millis.and_then(|millis| millis.parse().ok()) {
        keswick_cluster::ClusterHourDuration::override_for_tests(std::time::Duration::from_millis(
            millis,
        ));
    }
}

/// Reason why a server stopped.
enum StopReason {
    Signal,
    Died(FatalFailure),
}

/// Files of a development server, removed when it stops.
struct DevServerTempFiles {
    api_key: PathBuf,
    port: u16,
}

impl Drop for DevServerTempFiles {
    fn drop(&mut self) {
        // Ignore the error: the next development server overwrites leftover files.
        let _ = std::fs::remove_file(&self.api_key);
        dev_trust::remove(self.port);
    }
}

async fn serve(args: &ServerArgs, hardening: EnabledProtections) -> Result<StopReason, NodeError> {
    let (telemetry, consoles) = start_telemetry()?;
    let mut signals = StopSignals::listen()?;
    let (reloader, mut reloads) = ReloadTriggers::listen(args.dev)?;
    let mut banner = Banner {
        hardening: Some(hardening),
        ..Banner::default()
    };

    let (node, _files) = match &args.config {
        _ if args.dev => start_development(args, telemetry, reloader, &mut banner).await?,
        config => {
            let path = config.clone().unwrap_or_default();
            // Loading may block on the keystore, so listen for stop signals too. With our handlers installed, they no
            // longer terminate the process by default.
            let mut prepared = tokio::select! {
                prepared = PreparedConfig::load_to_start(&path, &telemetry) => prepared?,
                () = signals.stop() => return Ok(StopReason::Signal),
            };
            prepared.warnings.extend(hardening.warning());

            let configured = prepared.address.clone();
            let address = args.addr.clone().or(configured);
            let text = address.unwrap_or_else(|| DEFAULT_ADDRESS.to_owned());
            let address = listen_address(&text)?;
            banner.addresses = banner_addresses(&text, address)?;
            banner.fill(&prepared);

            // Startup may block until the keystore, disk space or the root key is available.
            let mut starting = Box::pin(Node::start(prepared, address, telemetry, reloader));
            let node = loop {
                tokio::select! {
                    node = &mut starting => break node?,
                    () = signals.stop() => return Ok(StopReason::Signal),
                    () = supervision::until_panic() => return Ok(StopReason::Died(FatalFailure::Panic)),
                    () = reloads.postpone_signal() => {
                        consoles.print_stderr("SIGHUP signal received. The configuration is reloaded when the server has started. If the start needs a corrected configuration, restart the server.\n");
                    }
                }
            };
            (node, None)
        }
    };

    banner.print(&consoles);
    let config = args.config.as_deref();
    let running = handle_signals(node, config, signals, reloads, &mut banner, &consoles);
    Box::pin(running).await
}

/// Returns the cache directory of the systemd service or of the user, or `None` if the environment names neither.
fn cache_directory() -> Option<PathBuf> {
    let variable = |name| {
        std::env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    let of_user = || variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
    variable("CACHE_DIRECTORY").or_else(|| Some(of_user()?.join("kes")))
}

fn start_telemetry() -> Result<(Telemetry, OutputStreams), NodeError> {
    let console_error = |source| NodeError::System {
        what: "the console",
        source,
    };
    let stderr = Console::start("stderr", std::io::stderr()).map_err(console_error)?;
    let stdout = Console::start("stdout", std::io::stdout()).map_err(console_error)?;

    let error_log = ErrorLog::new(stderr.clone());
    let traces = TracingState::default();
    error_log.install(&traces);

    let telemetry = Telemetry {
        error_log,
        traces,
        audit_console: stdout.clone(),
        started_at: Timestamp::now(),
        uptime: Uptime::start(),
    };
    Ok((telemetry, OutputStreams { stdout, stderr }))
}

async fn start_development(
    args: &ServerArgs,
    telemetry: Telemetry,
    reloader: Reloader,
    banner: &mut Banner,
) -> Result<(Node, Option<DevServerTempFiles>), NodeError> {
    let text = args
        .addr
        .clone()
        .unwrap_or_else(|| DEFAULT_ADDRESS.to_owned());
    let address = listen_address(&text)?;
    banner.addresses = banner_addresses(&text, address)?;

    let development = DevCredentials::new(&local_addresses(address)?)?;
    let api_key = development.api_key.clone();
    let certificate = development.certificate.clone();
    let prepared = PreparedConfig::development(development, telemetry.started_at)?;

    banner.fill(&prepared);
    banner.api_key = Some(api_key.clone());
    banner.hardening = None;
    banner.has_audit_log = None;
    banner.is_exposed_development_server = address.ip().is_unspecified();

    let node = Node::start(prepared, address, telemetry, reloader).await?;
    let port = node.address().port();

    let files_error = |source| NodeError::System {
        what: "the development files",
        source,
    };
    dev_trust::store(port, &certificate).map_err(files_error)?;
    let files = DevServerTempFiles {
        api_key: dev_trust::api_key_path(),
        port,
    };
    write_private(&files.api_key, &api_key).map_err(files_error)?;

    Ok((node, Some(files)))
}

/// Writes the API key to a file that only this user can read, for use in scripts.
fn write_private(path: &Path, api_key: &ApiKey) -> std::io::Result<()> {
    use std::os::unix::fs::OpenOptionsExt as _;

    // Never write into an existing file: it may be a symlink or belong to another user.
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    let mut file = std::fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(api_key.to_text().expose().as_bytes())
}

/// The signals that stop a server.
struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    fn listen() -> Result<Self, NodeError> {
        // Install a handler for SIGXFSZ, so that a write beyond the file size limit (`ulimit -f`) fails instead of
        // ending the process.
        drop(listen_for(SignalKind::from_raw(
            FILE_SIZE_LIMIT_SIGNAL.as_raw(),
        ))?);
        Ok(Self {
            interrupt: listen_for(SignalKind::interrupt())?,
            terminate: listen_for(SignalKind::terminate())?,
        })
    }

    /// Waits for a signal that stops the server.
    async fn stop(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

fn listen_for(kind: SignalKind) -> Result<Signal, NodeError> {
    signal(kind).map_err(|source| NodeError::System {
        what: "signal handling",
        source,
    })
}

async fn handle_signals(
    node: Node,
    config: Option<&Path>,
    mut signals: StopSignals,
    reloads: ReloadTriggers,
    banner: &mut Banner,
    consoles: &OutputStreams,
) -> Result<StopReason, NodeError> {
    // A reload that hangs on a file system must not keep the node from stopping.
    let death = tokio::select! {
        () = signals.stop() => None,
        death = node.until_fatal_failure() => Some(death),
        never = reloads.serve(&node, config, banner, consoles) => match never {},
    };
    if let Some(death) = death {
        node.shut_down().await;
        return Ok(StopReason::Died(death));
    }

    consoles.print("\n=> Stopping server... ");
    let mut again = StopSignals::listen()?;
    tokio::select! {
        () = node.shut_down() => {}
        // A second signal during shutdown stops the server immediately.
        () = again.stop() => {}
    }

    consoles.print("Goodbye.\n");
    consoles.stdout.flush(SHUTDOWN_GRACE);
    Ok(StopReason::Signal)
}

/// Formats the listen addresses for the banner.
fn banner_addresses(text: &str, address: SocketAddr) -> Result<Vec<String>, NodeError> {
    let port = text.rsplit_once(':').map_or("", |(_, port)| port);
    let show = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => format!("{ip}:{port}"),
        IpAddr::V6(ip) => format!("[{ip}]:{port}"),
    };
    Ok(local_addresses(address)?.into_iter().map(show).collect())
}

/// Startup banner, which a server prints when it is ready.
#[derive(Clone, Default)]
struct Banner {
    store: String,
    addresses: Vec<String>,
    admin: String,
    api_key: Option<ApiKey>,
    error_severity: Option<Severity>,
    audit_severity: Option<Severity>,
    has_audit_log: Option<bool>,
    has_snapshots: Option<bool>,
    hardening: Option<EnabledProtections>,
    /// Whether this is a development server that listens on all network interfaces.
    is_exposed_development_server: bool,
}

impl Banner {
    fn fill(&mut self, prepared: &PreparedConfig) {
        self.store = prepared.store_description().to_string();
        self.admin.clone_from(&prepared.admin);
        self.error_severity = Some(prepared.error_levels.default);
        self.audit_severity = Some(prepared.audit_severity);
        self.has_audit_log = Some(prepared.has_audit_log());
        self.has_snapshots = prepared.has_snapshots;
    }

    fn print(&self, consoles: &OutputStreams) {
        consoles.print(&self.to_text(&Output::detect()));
    }

    fn to_text(&self, output: &Output) -> String {
        let mut text = String::new();
        let mut line = |label: &str, rest: String| {
            text.push_str(&self.label(output, label));
            text.push_str(rest.trim_end());
            text.push('\n');
        };
        for [label, value, remark] in version::rows() {
            line(
                &label,
                format!("{value:<23} {}", output.paint(Style::FAINT, &remark)),
            );
        }
        text.push('\n');

        let mut line = |label: &str, rest: String| {
            text.push_str(&self.label(output, label));
            text.push_str(&rest);
            text.push('\n');
        };
        line("KMS", self.store.clone());
        for (index, address) in self.addresses.iter().enumerate() {
            line(
                if index == 0 { "API" } else { "" },
                format!("· https://{address}"),
            );
        }
        text.push('\n');

        let mut line = |label: &str, rest: String| {
            text.push_str(&self.label(output, label));
            text.push_str(&rest);
            text.push('\n');
        };
        if let Some(api_key) = &self.api_key {
            line("API Key", api_key.to_text().expose().to_owned());
        }
        line("Admin", self.admin_text());

        if let Some(severity) = self.error_severity {
            line("Logs", format!("error=stderr level={severity}"));
        }
        if let Some(severity) = self
            .audit_severity
            .filter(|severity| *severity <= Severity::INFO)
        {
            line("", format!("audit=stdout level={severity}"));
        }

        for (label, is_on) in [
            ("Audit log", self.has_audit_log),
            ("Snapshots", self.has_snapshots),
        ] {
            if let Some(is_on) = is_on {
                line(label, if is_on { "on" } else { "off" }.to_owned());
            }
        }
        if self
            .hardening
            .is_some_and(|hardening| hardening.memory_locked)
        {
            line("MLock", "enabled".to_owned());
        }

        // Scripts read the plain text, so only a terminal gets this line.
        if self.is_exposed_development_server && output.terminal {
            line(
                "Network",
                "all interfaces; restrict with '--addr 127.0.0.1:7373'".to_owned(),
            );
        }

        text.push_str("\n=> Server is up and running...\n\n");
        text
    }

    /// Pads a label to 11 columns on a color terminal. Plain text uses 33 columns, because scripts may rely on that
    /// width.
    fn label(&self, output: &Output, label: &str) -> String {
        const BLUE: Style = Style::rgb(0x0026_8bd2);
        match (label, output.palette) {
            ("", _) => " ".repeat(12),
            (label, ColorSupport::None) => format!("{label:<33} "),
            (label, _) => {
                let padding = " ".repeat(11_usize.saturating_sub(label.len()));
                format!("{}{padding} ", output.paint(BLUE, label))
            }
        }
    }

    /// Returns the admin identity, or `<disabled>` if no client key can match the configured value.
    fn admin_text(&self) -> String {
        match Identity::from(self.admin.as_str()).is_key_hash() {
            true => self.admin.clone(),
            false => "<disabled>".to_owned(),
        }
    }
}
