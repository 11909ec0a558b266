//! Arguments of `kes log` and its `level` subcommand.

use clap::{Args, Subcommand};
use keswick_base::text::duration::GoDuration;

use crate::args::duration;
use crate::args::flags::{ConnectionFlags, parse_bool};

/// The commands under `kes log`.
#[derive(Subcommand)]
pub(crate) enum LogCommand {
    Level(LogLevelArgs),
}

/// Show log levels, or change them temporarily
#[derive(Args)]
#[command(
    override_usage = "kes log level [options] [<module>=<level>...]",
    after_help = "Modules are api, audit, authz, cache, gateway, ingress, keystore, raft, storage \
                  and the other parts\n\
                  of the server; levels are debug, info, warn, error and off. A change applies \
                  only to the server\n\
                  that is contacted, for at most a day, and only until its next reload. For \
                  permanent levels,\n\
                  set 'log.levels' in its configuration. Only the admin has permission for this \
                  command.\n\n\
                  Examples:\n    $ kes log level\n    $ kes log level raft=debug --for 10m"
)]
pub(crate) struct LogLevelArgs {
    /// How long the new levels stay in effect
    #[arg(
        long = "for",
        value_name = "DURATION",
        default_value = "10m",
        value_parser = duration::parse
    )]
    pub(crate) time: GoDuration,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// Follow the audit events or the error log of all given servers
#[derive(Args)]
#[command(
    override_usage = "kes log [options]",
    args_conflicts_with_subcommands = true,
    after_help = "Examples:\n    $ kes log --error"
)]
pub(crate) struct LogArgs {
    #[command(subcommand)]
    pub(crate) command: Option<LogCommand>,
    /// Show audit events; the default. For the signed audit log, see 'kes audit'
    // This flag has no default value, because the command needs to know whether it was given.
    #[arg(
        long,
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        value_parser = parse_bool
    )]
    pub(crate) audit: Option<bool>,
    /// Show the error log
    #[arg(long)]
    pub(crate) error: bool,
    /// Print one JSON object per event
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}
