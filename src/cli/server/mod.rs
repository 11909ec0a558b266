//! `kes server`: starts a node, prints its startup banner, and handles signals until the node
//! stops.

pub(crate) mod args;
mod banner;
pub(crate) mod check;
mod console;
mod development;
mod reload;
pub(crate) mod sidecar;
mod signals;

use std::path::Path;
use std::process::ExitCode;

use keswick_base::limits::SHUTDOWN_GRACE;
use keswick_base::os::signals::StopSignals;
use keswick_base::tasks::supervision;
use keswick_node::{
    DEFAULT_ADDRESS, EnabledProtections, FatalFailure, Node, NodeError, PreparedConfig, harden,
    listen_address, run_system,
};
use keswick_providers::rejected_credentials;

use self::args::ServerArgs;
use self::banner::{Banner, banner_addresses};
use self::console::{OutputStreams, print_exit_reason, start_telemetry};
use self::development::start_development;
use self::reload::ReloadTriggers;
use self::signals::listen_for_stop;

/// Exit code used when an actor dies or a background task panics. MinIO KES, which this server
/// replaces, doesn't use this code, so orchestrators can recognize the cause.
const EXIT_INTERNAL_ERROR: u8 = 70;

/// Exit code used when a cluster node's disk fails. This is `EX_TEMPFAIL`, because the operator can
/// repair the disk and no acknowledged write is lost.
const EXIT_STORAGE_FAILED: u8 = 75;

/// Runs the server until a signal stops it, an actor dies, a background task panics or its storage
/// fails.
pub(crate) fn run(args: &ServerArgs) -> ExitCode {
    #[cfg(debug_assertions)]
    apply_test_overrides();
    if args.check {
        return check::run(args);
    }

    // Remember on disk which credentials a service, such as the keystore, has rejected. A server
    // that restarts in a loop would otherwise retry them until the account is locked.
    if let Some(cache) = keswick_base::os::cache::directory() {
        rejected_credentials::remember_in(&cache);
    }

    let lock_memory = !args.dev;
    let hardening = harden(lock_memory);
    // Merge the error of starting the runtime with the error of `serve`.
    let outcome = run_system(serve(args, hardening)).and_then(|outcome| outcome);
    match outcome {
        Ok(StopReason::Signal) => ExitCode::SUCCESS,
        Ok(StopReason::Failed(failure)) => {
            let (cause, code) = match failure {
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
            print_exit_reason(&format!("{cause}; exiting for a restart"));
            ExitCode::from(code)
        }
        Err(error) => {
            print_exit_reason(&error.to_string());
            ExitCode::FAILURE
        }
    }
}

/// Applies test overrides from environment variables. Tests can make the election task panic,
/// simulate an older release by its feature level, set a memory limit, shorten the pause between
/// the snapshots that follow changes, and shorten the hour by which the cluster measures time.
#[cfg(debug_assertions)]
fn apply_test_overrides() {
    if let Some(file) = std::env::var_os("KES_TEST_PANIC_FILE") {
        keswick_node::plant_election_panic(file.into());
    }

    let level = std::env::var("KES_TEST_LEVEL").ok();
    if let Some(level) = level.and_then(|level| level.parse().ok()) {
        keswick_state_machine::level::override_supported(level);
    }

    let limit = std::env::var("KES_TEST_MEMORY_LIMIT").ok();
    if let Some(bytes) = limit.and_then(|bytes| bytes.parse().ok()) {
        keswick_base::memory::override_limit_for_tests(bytes);
    }

    let seconds = std::env::var("KES_TEST_EARLY_PAUSE_SECONDS").ok();
    if let Some(seconds) = seconds.and_then(|seconds| seconds.parse().ok()) {
        keswick_cluster::override_early_pause_for_tests(std::time::Duration::from_secs(seconds));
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
    Failed(FatalFailure),
}

/// Starts the node, prints the banner, and runs until the node stops. A stop signal also ends the
/// startup.
async fn serve(args: &ServerArgs, hardening: EnabledProtections) -> Result<StopReason, NodeError> {
    let (telemetry, consoles) = start_telemetry()?;
    let mut signals = listen_for_stop()?;
    let (reloader, mut reloads) = ReloadTriggers::listen(args.dev)?;
    let mut banner = Banner::new(hardening);

    // The files of a development server are removed when this function returns.
    let (node, _development_files) = if args.dev {
        start_development(args, telemetry, reloader, &mut banner).await?
    } else {
        // `check_server_arguments` has made sure that the path is set without `--dev`.
        let path = args.config.clone().unwrap_or_default();
        let logs = telemetry.clone();
        let load = async move || PreparedConfig::load_to_start(&path, &logs).await;

        // Loading may hang on an unresponsive file system, so listen for stop signals too. Our
        // handlers are already installed, so the signals no longer terminate the process by
        // themselves.
        let mut prepared = tokio::select! {
            prepared = reload::prepare_off_thread(load) => prepared?,
            () = signals.stop() => return Ok(StopReason::Signal),
        };
        prepared.warnings.extend(hardening.warning());

        let address_text = args
            .addr
            .clone()
            .or_else(|| prepared.address.clone())
            .unwrap_or_else(|| DEFAULT_ADDRESS.to_owned());
        let address = listen_address(&address_text)?;
        banner.addresses = banner_addresses(&address_text, address)?;
        banner.fill(&prepared);

        // Startup may block until the keystore, disk space or the root key is available.
        let mut starting = Box::pin(Node::start(prepared, address, telemetry, reloader));
        let node = loop {
            tokio::select! {
                node = &mut starting => break node?,
                () = signals.stop() => return Ok(StopReason::Signal),
                () = supervision::until_panic() => {
                    return Ok(StopReason::Failed(FatalFailure::Panic));
                }
                () = reloads.postpone_signal() => {
                    consoles.print_stderr("SIGHUP signal received. The configuration is \
                                           reloaded when the server has started. If the start \
                                           needs a corrected configuration, restart the \
                                           server.\n");
                }
            }
        };
        (node, None)
    };

    banner.print(&consoles);
    let config = args.config.as_deref();
    let running = handle_signals(node, config, signals, reloads, &mut banner, &consoles);
    Box::pin(running).await
}

/// Serves reloads until a stop signal arrives or the node fails, and then shuts the node down.
async fn handle_signals(
    node: Node,
    config: Option<&Path>,
    mut signals: StopSignals,
    reloads: ReloadTriggers,
    banner: &mut Banner,
    consoles: &OutputStreams,
) -> Result<StopReason, NodeError> {
    // A reload that hangs on a file system must not keep the node from stopping.
    let failure = tokio::select! {
        () = signals.stop() => None,
        failure = node.until_fatal_failure() => Some(failure),
        never = reloads.serve(&node, config, banner, consoles) => match never {},
    };
    if let Some(failure) = failure {
        node.shut_down().await;
        return Ok(StopReason::Failed(failure));
    }

    consoles.print("\n=> Stopping server... ");
    let mut second_signals = listen_for_stop()?;
    tokio::select! {
        () = node.shut_down() => {}
        // A second signal during shutdown stops the server immediately.
        () = second_signals.stop() => {}
    }

    consoles.print("Goodbye.\n");
    consoles.stdout.flush(SHUTDOWN_GRACE);
    Ok(StopReason::Signal)
}
