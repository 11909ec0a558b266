//! The list of all commands. The flags and help texts of each are in the `args.rs` of its folder.
//!
//! [`self::usage`] parses the command line by the rules of spf13/pflag, on which scripts rely. Each
//! command checks its own positional arguments, because it has its own message for a missing one.
//!
//! To add a command:
//!
//! 1. Give it a folder in `cli`, with its flags in `args.rs`. `cli/args` has the shared flags, and
//!    `habit_tests.rs` checks that all commands spell theirs alike.
//! 2. Add it to `Command` here, and run it from `run_client` in `lib.rs`. A subcommand only needs
//!    the `args.rs` and `mod.rs` of its parent's folder. `headings.rs` groups the help texts.
//! 3. Send its requests with `keswick_client`, and read many names with
//!    `keswick_client::concurrent_reads`. Confirm a change with `report_change` in
//!    `terminal/output.rs`.
//! 4. Generate the reference with `scripts/references.sh`.

mod guesses;
#[cfg(test)]
mod habit_tests;
mod headings;
pub(crate) mod usage;

use clap::{Parser, Subcommand};

use super::access::args::AccessCommand;
use super::audit::args::AuditCommand;
use super::backup::args::BackupArgs;
use super::cert::args::CertCommand;
use super::cluster::args::ClusterCommand;
use super::completion::args::CompletionArgs;
use super::diagnose::args::DiagnoseArgs;
use super::file::args::FileCommand;
use super::identity::args::IdentityArgs;
use super::init::args::InitArgs;
use super::key::args::KeyCommand;
use super::kubernetes_kms::args::KubernetesKmsArgs;
use super::kv::args::KvCommand;
use super::log::args::LogArgs;
use super::ls::args::LsArgs;
use super::man::args::ManArgs;
use super::metric::args::MetricArgs;
use super::migrate::args::MigrateArgs;
use super::overview::args::OverviewArgs;
use super::policy::args::PolicyCommand;
use super::recovery_key::args::RecoveryKeyCommand;
use super::reload::args::ReloadArgs;
use super::server::args::{ServerArgs, SidecarArgs};
use super::status::args::StatusArgs;
use super::update::args::UpdateArgs;

/// End of the program's help text and manual page.
const OVERVIEW: &str = "\
Environment:
    KES_SERVER   Comma-separated servers; 127.0.0.1:7373 by default. Without a port: 443
    KES_API_KEY  API key of the client; or set KES_CLIENT_KEY and KES_CLIENT_CERT to files
    KES_CA_FILE  Certificates of the servers or their CA; those of the system by default

MINIO_KES_SERVER and MINIO_KES_API_KEY take precedence. Packages install the manual in
/usr/share/doc/keswick; begin with guide/why.md.

Examples:
    $ kes init
    $ kes server --config kes-cluster/node1/config.yml >server.log 2>&1 &
    $ . kes-cluster/admin.env && kes cluster status --wait && kes key create my-key";

/// Run and administer a key management server
#[derive(Parser)]
#[command(
    name = "kes",
    disable_help_subcommand = true,
    disable_version_flag = true,
    override_usage = "kes [options] <command>",
    after_help = OVERVIEW
)]
pub(crate) struct Cli {
    /// Print version, platform and license
    #[arg(short = 'v', long)]
    pub(crate) version: bool,
    /// Install completion for the shell named by $SHELL (bash, zsh, fish)
    #[arg(long)]
    pub(crate) auto_completion: bool,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

/// The top-level commands of `kes`.
#[derive(Subcommand)]
pub(crate) enum Command {
    Init(InitArgs),
    Server(ServerArgs),
    Sidecar(SidecarArgs),
    #[command(alias = "list")]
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
    /// List, restore and import the KV secrets of storage systems
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes kv <command>"
    )]
    Kv {
        #[command(subcommand)]
        command: KvCommand,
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
    Backup(BackupArgs),
    /// Create or confirm the key that restores everything from the backup folder
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes recovery-key <command>"
    )]
    RecoveryKey {
        #[command(subcommand)]
        command: RecoveryKeyCommand,
    },
    /// Search and verify audit logs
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
    #[command(override_usage = "kes overview [options]")]
    Overview(OverviewArgs),
    #[command(override_usage = "kes diagnose [options]")]
    Diagnose(DiagnoseArgs),
    Reload(ReloadArgs),
    Metric(MetricArgs),
    Migrate(MigrateArgs),
    KubernetesKms(KubernetesKmsArgs),
    Completion(CompletionArgs),
    Man(ManArgs),
    #[command(hide = true)]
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
