//! The commands under `kes kv`.

use clap::{Args, Subcommand};

use crate::args::NamesArgs;
use crate::key::args::YesFlag;
use crate::vault_source::SourceFlags;

/// The commands under `kes kv`.
#[derive(Subcommand)]
pub(crate) enum KvCommand {
    /// List secrets, without their values
    #[command(
        alias = "list",
        override_usage = "kes kv ls [options] [<prefix>]",
        after_help = "The prefix starts with the mount.\n\n\
                      Examples:\n    $ kes kv ls secret/rustfs/\n    $ kes kv ls --deleted"
    )]
    Ls(KvListArgs),
    /// Bring back a removed secret or a destroyed version
    #[command(
        override_usage = "kes kv restore [options] <mount>/<path>",
        after_help = "A version returns as deleted. A client can then undelete it.\n\n\
                      Examples:\n    $ kes kv restore secret/my-disk\n    \
                      $ kes kv restore --version 3 secret/my-disk"
    )]
    Restore(KvTargetArgs),
    /// Erase a removed secret or a destroyed version for good
    #[command(
        override_usage = "kes kv purge [options] <mount>/<path>",
        after_help = "Examples:\n    $ kes kv purge secret/my-disk\n    \
                      $ kes kv purge --version 3 secret/my-disk"
    )]
    Purge(KvPurgeArgs),
    /// Copy secrets with all their versions from Vault or OpenBao
    #[command(
        override_usage = "kes kv import-vault [options] --from <url> --mount <path> [<prefix>]",
        after_help = "The prefix selects paths below the mount. The source is reached as in 'kes \
                      key import-vault'.\n\
                      A repeated run compares every version, and overwrites nothing. The exit \
                      status is 3 if a secret\n\
                      was not copied, or differs.\n\n\
                      Examples:\n    $ kes kv import-vault --from https://vault:8200 --mount \
                      secret --dry-run\n    \
                      $ kes kv import-vault --from https://vault:8200 --mount secret rustfs/"
    )]
    ImportVault(KvImportArgs),
}

/// Arguments of `kes kv ls`.
#[derive(Args)]
pub(crate) struct KvListArgs {
    /// List the removed secrets and destroyed versions that can still be restored
    #[arg(long)]
    pub(super) deleted: bool,
    #[command(flatten)]
    pub(super) common: NamesArgs,
}

/// Arguments that select a removed secret or a destroyed version.
#[derive(Args)]
pub(crate) struct KvTargetArgs {
    /// Select the removed secret by ID if several have the same path; see 'kes kv ls --deleted'
    #[arg(long, value_name = "ID", conflicts_with = "version")]
    pub(super) id: Option<String>,
    /// Select this destroyed version of the current secret
    #[arg(long, value_name = "N")]
    pub(super) version: Option<u32>,
    #[command(flatten)]
    pub(super) common: NamesArgs,
}

/// Arguments of `kes kv purge`.
#[derive(Args)]
pub(crate) struct KvPurgeArgs {
    #[command(flatten)]
    pub(super) question: YesFlag,
    #[command(flatten)]
    pub(super) target: KvTargetArgs,
}

/// Arguments of `kes kv import-vault`.
#[derive(Args)]
pub(crate) struct KvImportArgs {
    #[command(flatten)]
    pub(super) source: SourceFlags,
    /// Path of the KV engine, which is also the mount in the cluster
    #[arg(long, value_name = "PATH")]
    pub(super) mount: Vec<String>,
    /// Treat deleted versions as destroyed, so that they cannot be undeleted here
    #[arg(long)]
    pub(super) skip_deleted: bool,
    /// Show what would be copied and what cannot, without changing any secret
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) common: NamesArgs,
}
