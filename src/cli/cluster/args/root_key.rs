//! Definitions of the commands and flags of `kes cluster root-key` and `kes cluster unseal`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::ServerCommandArgs;
use crate::args::flags::DirectoryFlag;

/// The commands under `kes cluster root-key`.
#[derive(Subcommand)]
pub(crate) enum RootKeyCommand {
    New(RootKeyNewArgs),
    Wrap(RootKeyWrapArgs),
    Split(RootKeySplitArgs),
    Combine(RootKeyCombineArgs),
    Rotate(RootKeyRotateArgs),
}

/// Create a root key for the nodes of a cluster
#[derive(Args)]
#[command(
    override_usage = "kes cluster root-key new [options]",
    after_help = "All nodes of a cluster need the same root key. This command contacts no server \
                  and changes nothing.\n\n\
                  Examples:\n    $ kes cluster root-key new --out /etc/kes/root.key\n    \
                  $ export KES_ROOT_KEY=$(kes cluster root-key new)"
)]
pub(crate) struct RootKeyNewArgs {
    /// Write the root key to this file, which must not exist yet
    #[arg(short, long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
    /// Output the root key only in wrapped form, using the 'cluster.root_key.unseal' services in
    /// this configuration
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// With '--config', wrap the root key only with this service; may be repeated
    #[arg(long, value_name = "NAME", requires = "config")]
    pub(crate) service: Vec<String>,
    /// Print JSON
    #[arg(long, conflicts_with = "out")]
    pub(crate) json: bool,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// Wrap a node's root keys with external services that unwrap them at startup
#[derive(Args)]
#[command(
    override_usage = "kes cluster root-key wrap [options] --config <file>",
    after_help = "Prints each root key of the configuration, wrapped by the services in \
                  'cluster.root_key.unseal'.\n\
                  A key keeps its key shares.\n\
                  Replace the root keys of all nodes with the output, and keep one copy of the old \
                  file in a safe place:\n\
                  if the services lose their keys, nothing else can decrypt the data of the \
                  cluster.\n\n\
                  Examples:\n    $ kes cluster root-key wrap --config /etc/kes/config.yml --out \
                  /etc/kes/root.key.wrapped"
)]
pub(crate) struct RootKeyWrapArgs {
    /// Configuration file of a node
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Wrap the root keys in this file instead of the configured ones
    #[arg(long, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
    /// Wrap the root keys only with this service; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(crate) service: Vec<String>,
    /// Write the wrapped root keys to this file, which must not exist yet
    #[arg(short, long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
    /// Print JSON
    #[arg(long, conflicts_with = "out")]
    pub(crate) json: bool,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// Create a root key and split it into key shares for unsealing nodes
#[derive(Args)]
#[command(
    override_usage = "kes cluster root-key split [options] --shares <n> --threshold <n> --out \
                      <file>",
    after_help = "Prints the shares; give each to a different person. Use FILE as the root key of \
                  all nodes: it only\n\
                  identifies the shares, and decrypts nothing. A node that starts is sealed until \
                  enough shares were\n\
                  entered with 'kes cluster unseal'.\n\n\
                  Examples:\n    $ kes cluster root-key split --shares 5 --threshold 3 --out \
                  /etc/kes/root.key"
)]
pub(crate) struct RootKeySplitArgs {
    /// Number of shares
    #[arg(long, value_name = "N")]
    pub(crate) shares: u8,
    /// Number of shares required to reconstruct the root key
    #[arg(long, value_name = "N")]
    pub(crate) threshold: u8,
    /// Write the root key file for the nodes to this path, which must not exist yet
    #[arg(short, long, value_name = "FILE")]
    pub(crate) out: PathBuf,
    /// Split the root key in this file instead of generating a new one
    #[arg(long, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
    /// Also wrap the root key with the 'cluster.root_key.unseal' services in this configuration
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// With '--config', wrap the root key only with this service; may be repeated
    #[arg(long, value_name = "NAME", requires = "config")]
    pub(crate) service: Vec<String>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// Reconstruct the root key from key shares
#[derive(Args)]
#[command(
    override_usage = "kes cluster root-key combine [options]",
    after_help = "Asks for one key share after the other, or reads one from each line of standard \
                  input. Nodes do not need\n\
                  this command. Use it without a running node, for example to recover a cluster or \
                  to stop using shares.\n\n\
                  Examples:\n    $ kes cluster root-key combine --out root.key"
)]
pub(crate) struct RootKeyCombineArgs {
    /// Write the root key to this file, which must not exist yet
    #[arg(short, long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
    /// Print JSON
    #[arg(long, conflicts_with = "out")]
    pub(crate) json: bool,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// Submit a root key share to sealed servers
#[derive(Args)]
#[command(
    override_usage = "kes cluster unseal [options]",
    after_help = "Asks for your key share without showing it, or reads one from each line of \
                  standard input, and sends it to\n\
                  all servers that are specified. You need no API key. A server starts to serve \
                  when it has enough\n\
                  shares.\n\n\
                  Examples:\n    $ kes cluster unseal --server \
                  node1.example.org:7373,node2.example.org:7373,node3.example.org:7373"
)]
pub(crate) struct UnsealArgs {
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Rotate the root key and re-encrypt all records with the new one
#[derive(Args)]
#[command(
    override_usage = "kes cluster root-key rotate [options]",
    after_help = "First, give every node the new root key in addition to the old one, which \
                  existing snapshots still\n\
                  need. Keys remain available during the rotation. If the command or its node is \
                  interrupted,\n\
                  repeat the command. 'kes diagnose' names the next step.\n\n\
                  Examples:\n    $ kes cluster root-key rotate --save /backup/kes-$(date +%F)"
)]
pub(crate) struct RootKeyRotateArgs {
    /// After the rotation, save a snapshot that requires only the new root key
    #[arg(long, value_name = "FILE")]
    pub(crate) save: Option<PathBuf>,
    /// Allow rotating back to a previously used root key
    #[arg(long)]
    pub(crate) allow_former_key: bool,
    /// Rotate even if the recovery key could not restore snapshots with the new root key
    #[arg(short, long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) directory: DirectoryFlag,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}
