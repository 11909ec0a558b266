//! Definitions of all commands, flags and arguments, with their help texts.
//!
//! [`super::usage`] parses the command line by the rules of spf13/pflag, on which scripts rely. Each command checks its
//! own positional arguments, because it has its own message for a missing one.

mod audit;
mod completion;
mod diagnose;
mod flags;
mod identity;
mod init;
mod key;
mod kubernetes_kms;
mod log;
mod ls;
mod man;
mod metric;
mod migrate;
mod policy;
mod server;
mod status;
mod update;

use clap::{Parser, Subcommand};

use super::cluster::args::ClusterCommand;
pub(super) use audit::{AuditCommand, AuditKeyArgs, AuditVerifyArgs};
pub(super) use completion::{CompletionArgs, Shell};
pub(super) use diagnose::DiagnoseArgs;
pub(super) use flags::{
    ColorFlag, DescribeArgs, EnclaveFlag, InsecureFlag, ListArgs, NamesArgs, WatchFlag, When,
    parse_bool,
};
pub(super) use identity::{IdentityArgs, IdentityAwsArgs, IdentityCommand, IdentityNewArgs};
pub(super) use init::InitArgs;
pub(super) use key::{
    KeyCommand, KeyEditArgs, KeyImportArgs, KeyListArgs, KeyPurgeArgs, KeyRemoveArgs,
    KeyRestoreArgs, KeyRotateArgs, KeyUseArgs, KeyVersionCommand,
};
pub(super) use kubernetes_kms::KubernetesKmsArgs;
pub(super) use log::{LogArgs, LogCommand, LogLevelArgs};
pub(super) use ls::LsArgs;
pub(super) use man::ManArgs;
pub(super) use metric::MetricArgs;
pub(super) use migrate::MigrateArgs;
pub(super) use policy::{PolicyCommand, PolicyShowArgs};
pub(crate) use server::ServerArgs;
pub(super) use status::{Check, StatusArgs};
pub(super) use update::UpdateArgs;

/// End of the program's help text and manual page.
const OVERVIEW: &str = "\
Environment:
    KES_SERVER       Comma-separated servers; 127.0.0.1:7373 by default. Without a port: 443
    KES_API_KEY      API key of the client; or set KES_CLIENT_KEY and KES_CLIENT_CERT to files
    KES_CA_FILE      Certificates of the servers or their CA; those of the system by default

MINIO_KES_SERVER and MINIO_KES_API_KEY take precedence if they are set.

Files of the packages:
    /etc/kes/config.yml       Configuration of the service
    /usr/share/doc/keswick    Manual; begin with getting-started.md

Examples:
    $ kes init
    $ kes key create my-key
    $ kes diagnose";

/// Run and administer a key management server
#[derive(Parser)]
#[command(
    name = "kes",
    disable_help_subcommand = true,
    disable_version_flag = true,
    override_usage = "kes [options] <command>",
    after_help = OVERVIEW
)]
pub(super) struct Cli {
    /// Print version, platform and license
    #[arg(short = 'v', long)]
    pub(super) version: bool,
    /// Install completion for the shell named by $SHELL (bash, zsh, fish)
    #[arg(long)]
    pub(super) auto_completion: bool,
    #[command(subcommand)]
    pub(super) command: Option<Command>,
}

/// The top-level commands of `kes`.
#[derive(Subcommand)]
pub(super) enum Command {
    Init(InitArgs),
    Server(ServerArgs),
    Ls(LsArgs),
    /// Create, inspect, use and remove keys
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        alias = "keys",
        override_usage = "kes key <command>"
    )]
    Key {
        #[command(subcommand)]
        command: KeyCommand,
    },
    /// Inspect policies, or change them (cluster only)
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes policy <command>"
    )]
    Policy {
        #[command(subcommand)]
        command: PolicyCommand,
    },
    Identity(IdentityArgs),
    /// Manage a cluster: members, snapshots and root key
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes cluster <command>"
    )]
    Cluster {
        #[command(subcommand)]
        command: ClusterCommand,
    },
    /// Check the audit log of a server
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes audit <command>"
    )]
    Audit {
        #[command(subcommand)]
        command: AuditCommand,
    },
    Log(LogArgs),
    Status(StatusArgs),
    #[command(override_usage = "kes diagnose [options]")]
    Diagnose(DiagnoseArgs),
    Metric(MetricArgs),
    Migrate(MigrateArgs),
    KubernetesKms(KubernetesKmsArgs),
    Completion(CompletionArgs),
    Man(ManArgs),
    Update(UpdateArgs),
    /// Print version, platform and license
    #[command(override_usage = "kes version")]
    Version,
}
