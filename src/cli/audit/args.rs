//! The commands under `kes audit`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// The commands under `kes audit`.
#[derive(Subcommand)]
pub(crate) enum AuditCommand {
    Verify(AuditVerifyArgs),
    Key(AuditKeyArgs),
}

/// Verify an audit log and report the first modified, missing, reordered or truncated record
#[derive(Args)]
#[command(
    override_usage = "kes audit verify [options] DIRECTORY | FILE...",
    after_help = "Expects the directory of one server's log, or its files: the oldest first, compressed or not.\n\nExamples:\n    \
                  $ kes audit verify --key 3c5f... /var/log/kes"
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
    after_help = "Examples:\n    $ kes audit key /etc/kes/audit.key"
)]
pub(crate) struct AuditKeyArgs {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[arg(value_name = "FILE", hide = true, num_args = 0..)]
    pub(crate) files: Vec<PathBuf>,
}
