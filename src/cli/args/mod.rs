//! The list of all commands. The flags and help texts of each are in the `args.rs` of its folder.
//!
//! [`self::usage`] parses the command line by the rules of spf13/pflag, on which scripts rely. Each command checks its
//! own positional arguments, because it has its own message for a missing one.

pub(super) mod duration;
pub(super) mod flags;
pub(super) mod positional;
pub(super) mod usage;

use clap::{Parser, Subcommand};

use super::access::args::AccessCommand;
pub(super) use super::audit::args::{AuditCommand, AuditKeyArgs, AuditVerifyArgs};
use super::cluster::args::ClusterCommand;
pub(super) use super::completion::args::{CompletionArgs, Shell};
pub(super) use super::diagnose::args::DiagnoseArgs;
use super::file::args::FileCommand;
pub(super) use super::identity::args::{
    IdentityArgs, IdentityAwsArgs, IdentityCommand, IdentityNewArgs,
};
pub(super) use super::init::args::{CertCommand, InitArgs};
pub(super) use super::key::args::{
    KeyCommand, KeyEditArgs, KeyListArgs, KeyPurgeArgs, KeyRemoveArgs, KeyRestoreArgs,
    KeyRotateArgs, KeyUseArgs, KeyVersionCommand,
};
pub(super) use super::kubernetes_kms::args::KubernetesKmsArgs;
pub(super) use super::log::args::{LogArgs, LogCommand, LogLevelArgs};
pub(super) use super::ls::args::LsArgs;
pub(super) use super::man::args::ManArgs;
pub(super) use super::metric::args::MetricArgs;
pub(super) use super::migrate::args::MigrateArgs;
pub(super) use super::policy::args::{PolicyCommand, PolicyShowArgs};
pub(super) use super::reload::args::ReloadArgs;
pub(crate) use super::server::args::ServerArgs;
pub(super) use super::status::args::{Check, StatusArgs};
pub(super) use super::update::args::UpdateArgs;
pub(super) use flags::{
    ColorFlag, ConnectionFlags, DescribeArgs, EnclaveFlag, ListArgs, NamesArgs, WaitFlag,
    WatchFlag, When, parse_bool,
};

/// End of the program's help text and manual page.
const OVERVIEW: &str = "\
Environment:
    KES_SERVER       Comma-separated servers; 127.0.0.1:7373 by default. Without a port: 443
    KES_API_KEY      API key of the client; or set KES_CLIENT_KEY and KES_CLIENT_CERT to files
    KES_CA_FILE      Certificates of the servers or their CA; those of the system by default

MINIO_KES_SERVER and MINIO_KES_API_KEY take precedence if they are set.

Files of the packages:
    /etc/kes/config.yml       Configuration of the service
    /usr/share/doc/keswick    Manual; begin with start/getting-started.md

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
    /// Encrypt and decrypt files of any size
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes file <command>"
    )]
    File {
        #[command(subcommand)]
        command: FileCommand,
    },
    /// Give an application access to keys, or end its access
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes access <command>"
    )]
    Access {
        #[command(subcommand)]
        command: AccessCommand,
    },
    /// Renew the certificates of a cluster from 'kes init'
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes cert <command>"
    )]
    Cert {
        #[command(subcommand)]
        command: CertCommand,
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
    Reload(ReloadArgs),
    Metric(MetricArgs),
    Migrate(MigrateArgs),
    KubernetesKms(KubernetesKmsArgs),
    Completion(CompletionArgs),
    Man(ManArgs),
    Update(UpdateArgs),
    /// Print version, platform and license
    #[command(
        override_usage = "kes version [options]",
        after_help = "Examples:\n    $ kes version --json"
    )]
    Version {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}
