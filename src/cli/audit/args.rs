//! The commands under `kes audit`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::filters::{
    parse_client, parse_key, parse_operation, parse_outcome, parse_since, parse_until,
};
use crate::args::flags::ConnectionFlags;

/// The commands under `kes audit`.
#[derive(Subcommand)]
pub(crate) enum AuditCommand {
    Search(AuditSearchArgs),
    Verify(AuditVerifyArgs),
    Key(AuditKeyArgs),
}

/// Show who has done what, how often and when
#[derive(Args)]
#[command(
    override_usage = "kes audit search [options] [DIRECTORY...]",
    after_help = "Without a directory, asks all servers of KES_SERVER. The exit \
                  status is 1 if the logs of\n\
                  the period are incomplete. Signatures are not verified. A repeated filter \
                  means 'or'.\n\n\
                  Examples:\n    $ kes audit search --key my-key --since 1d\n    \
                  $ kes audit search --outcome denied --json kes-cluster/node1"
)]
pub(crate) struct AuditSearchArgs {
    /// Only this key (not an alias), also where a request names two keys, as a re-encryption does;
    /// a final '*' is a wildcard
    #[arg(long, value_name = "NAME", value_parser = parse_key)]
    pub(crate) key: Vec<String>,
    /// Only this application or policy, 'admin', login:MOUNT:ROLE, or 8 digits of an identity
    #[arg(long, value_name = "NAME", value_parser = parse_client)]
    pub(crate) client: Vec<String>,
    /// Only this operation, such as decrypt, generate or policy/write
    #[arg(long, value_name = "NAME", value_parser = parse_operation)]
    pub(crate) operation: Vec<String>,
    /// Only this outcome: allowed, denied, failed, or unknown (a failed change that may have been
    /// made)
    #[arg(long, value_name = "OUTCOME", value_parser = parse_outcome)]
    pub(crate) outcome: Vec<String>,
    /// Start of the period: an age in m (minutes), h, d, w or y, or a day or time in UTC such as
    /// '2026-12-31 08:00:00'
    #[arg(long, value_name = "TIME", value_parser = parse_since)]
    pub(crate) since: Option<i64>,
    /// End of the period, in the same forms
    #[arg(long, value_name = "TIME", value_parser = parse_until)]
    pub(crate) until: Option<i64>,
    /// Print the records, one on each line
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) paths: Vec<PathBuf>,
}

/// Verify an audit log and report the first modified, missing, reordered or truncated record
#[derive(Args)]
#[command(
    override_usage = "kes audit verify [options] DIRECTORY | FILE...",
    after_help = "Expects the directory of one server's log, or its files: the oldest first, \
                  compressed or not.\n\nExamples:\n    \
                  $ kes audit verify --key \"$(cat audit.pub)\" kes-cluster/node1"
)]
pub(crate) struct AuditVerifyArgs {
    /// Trusted public key; default: the key named in the files
    #[arg(long, value_name = "HEX")]
    pub(crate) key: Option<String>,
    /// Head file of the log; default: the one next to the last file
    #[arg(long, value_name = "FILE")]
    pub(crate) head: Option<PathBuf>,
    /// Verify without a head file; truncation at the end is then not detected
    #[arg(long)]
    pub(crate) without_head: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[arg(value_name = "FILE", hide = true, num_args = 0..)]
    pub(crate) files: Vec<PathBuf>,
}

/// Show the public key of a server's audit log
#[derive(Args)]
#[command(
    override_usage = "kes audit key [options] FILE",
    after_help = "Examples:\n    $ kes audit key kes-cluster/node1/audit.jsonl.key | tee audit.pub"
)]
pub(crate) struct AuditKeyArgs {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[arg(value_name = "FILE", hide = true, num_args = 0..)]
    pub(crate) files: Vec<PathBuf>,
}
