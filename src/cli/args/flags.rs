//! Flags and arguments that several commands share.

use std::time::Duration;

use clap::Args;
use keswick_base::text::duration::GoDuration;

use crate::args::duration;
use crate::terminal::color::When;

/// Flags of every command that contacts a server.
#[derive(Args, Default)]
pub(crate) struct ConnectionFlags {
    /// Server or comma-separated servers; overrides KES_SERVER
    #[arg(short = 's', long, value_name = "HOST[:PORT]")]
    pub(crate) server: Option<String>,
    /// Do not verify the certificate of the server
    #[arg(short = 'k', long)]
    pub(crate) insecure: bool,
}

/// Flag of the commands that also work without a directory of `kes init`.
#[derive(Args)]
pub(crate) struct DirectoryFlag {
    /// Directory of 'kes init'; by default that of the loaded admin.env, or kes-cluster
    #[arg(long = "directory", value_name = "DIR")]
    pub(crate) path: Option<std::path::PathBuf>,
}

/// The obsolete `--enclave` flag, which is accepted for compatibility and ignored.
#[derive(Args)]
pub(crate) struct EnclaveFlag {
    /// Ignored; enclaves are no longer supported
    #[arg(short = 'e', long, value_name = "NAME", hide = true)]
    pub(crate) enclave: Option<String>,
}

/// The `--color` flag, which controls colored output.
#[derive(Args, Clone, Copy)]
pub(crate) struct ColorFlag {
    /// When to use colors: auto, always or never
    #[arg(
        long,
        value_name = "WHEN",
        default_value = "auto",
        hide_default_value = true
    )]
    pub(crate) color: When,
}

/// Arguments shared by commands that take key names, policy names or identities.
#[derive(Args)]
pub(crate) struct NamesArgs {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[command(flatten)]
    pub(crate) enclave: EnclaveFlag,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// Arguments of `kes key info`, `kes policy info` and `kes identity info`.
#[derive(Args)]
pub(crate) struct DescribeArgs {
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) color: ColorFlag,
    #[command(flatten)]
    pub(crate) enclave: EnclaveFlag,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// Arguments shared by `kes key ls`, `kes policy ls` and `kes identity ls`.
#[derive(Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    /// Print only the names, without a heading
    #[arg(short, long, conflicts_with = "json")]
    pub(crate) quiet: bool,
    /// Print a JSON array
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) color: ColorFlag,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// The `--watch` flag, which makes a command refresh its output periodically.
#[derive(Args)]
pub(crate) struct WatchFlag {
    /// Refresh periodically; every 2s by default
    #[arg(
        long,
        value_name = "INTERVAL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "2s",
        value_parser = duration::parse
    )]
    watch: Option<GoDuration>,
}

impl WatchFlag {
    /// Returns the refresh interval, which is at least 100 ms, or `None` without `--watch`.
    pub(crate) fn interval(&self) -> Option<Duration> {
        const INTERVAL_MIN: Duration = Duration::from_millis(100);
        let interval = self.watch?.to_std().unwrap_or_default();
        Some(interval.max(INTERVAL_MIN))
    }
}

/// The `--wait` flag, which makes a command wait until servers work.
#[derive(Args)]
pub(crate) struct WaitFlag {
    /// Wait for success, and fail after this time; 2m by default
    #[arg(
        long,
        value_name = "DURATION",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "2m",
        value_parser = duration::parse,
        conflicts_with = "watch"
    )]
    wait: Option<GoDuration>,
}

impl WaitFlag {
    /// Returns the time limit, which is at least a second, or `None` without `--wait`.
    pub(crate) fn limit(&self) -> Option<Duration> {
        let limit = self.wait?.to_std().unwrap_or_default();
        Some(limit.max(Duration::from_secs(1)))
    }
}

/// Parses a boolean as Go's `strconv.ParseBool` does.
pub(crate) fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        _ => Err(format!(
            "strconv.ParseBool: parsing {}: invalid syntax",
            keswick_base::text::quoting::quote(text)
        )),
    }
}
