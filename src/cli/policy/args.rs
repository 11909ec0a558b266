//! The commands under `kes policy`.

use clap::{Args, Subcommand};

use crate::args::flags::{ConnectionFlags, DescribeArgs, EnclaveFlag, ListArgs, NamesArgs};

/// The commands under `kes policy`.
#[derive(Subcommand)]
pub(crate) enum PolicyCommand {
    /// Create or replace a policy from a JSON file or standard input (cluster only)
    #[command(
        override_usage = "kes policy create [options] <name> <file> | -",
        after_help = "The file is a JSON object with the path lists 'allow' and 'deny'.\n\n\
                      Examples:\n    $ kes policy create my-app my-app.json"
    )]
    Create(PolicyChangeArgs),
    /// Assign a policy to identities (cluster only)
    #[command(
        override_usage = "kes policy assign [options] <name> <identity>...",
        after_help = "Examples:\n    $ kes policy assign my-app \"$(kes identity of \
                      my-app.apikey)\""
    )]
    Assign(PolicyChangeArgs),
    /// Show a policy's creator, creation time and identities
    #[command(
        override_usage = "kes policy info [options] <name>",
        after_help = "Examples:\n    $ kes policy info --identities my-app"
    )]
    Info(PolicyInfoArgs),
    /// List policies
    #[command(
        alias = "list",
        override_usage = "kes policy ls [options] [<pattern>]",
        after_help = "Examples:\n    $ kes policy ls 'my-*'"
    )]
    Ls(ListArgs),
    /// Delete policies (cluster only)
    #[command(
        aliases = ["delete", "remove"], override_usage = "kes policy rm [options] <name>...",
        after_help = "Examples:\n    $ kes policy rm my-app"
    )]
    Rm(PolicyRmArgs),
    /// Show the rules of a policy
    #[command(
        override_usage = "kes policy show [options] <name>",
        after_help = "Examples:\n    $ kes policy show my-app"
    )]
    Show(PolicyShowArgs),
}

/// Arguments of `kes policy create` and `kes policy assign`.
#[derive(Args)]
pub(crate) struct PolicyChangeArgs {
    #[command(flatten)]
    pub(crate) names: NamesArgs,
    /// Make the change even if it takes rights from a client, or shares keys with another policy
    #[arg(short, long)]
    pub(crate) force: bool,
}

/// Arguments of `kes policy info`.
#[derive(Args)]
pub(crate) struct PolicyInfoArgs {
    /// List the identities that have the policy; the default at a terminal
    #[arg(long)]
    pub(crate) identities: bool,
    #[command(flatten)]
    pub(crate) describe: DescribeArgs,
}

/// Arguments of `kes policy rm`.
#[derive(Args)]
pub(crate) struct PolicyRmArgs {
    #[command(flatten)]
    pub(crate) names: NamesArgs,
    /// Delete policies even if they are assigned, and unassign them from all identities
    #[arg(short, long)]
    pub(crate) force: bool,
}

/// Arguments of `kes policy show`.
#[derive(Args)]
pub(crate) struct PolicyShowArgs {
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) enclave: EnclaveFlag,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}
