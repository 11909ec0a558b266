//! Definitions of the commands and flags of `kes cluster snapshot`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::ServerCommandArgs;
use crate::cluster::snapshot_ls::SnapshotListArgs;

/// The commands under `kes cluster snapshot`.
#[derive(Subcommand)]
pub(crate) enum SnapshotCommand {
    Save(SnapshotSaveArgs),
    #[command(alias = "list")]
    Ls(SnapshotListArgs),
    Show(SnapshotShowArgs),
    Restore(RestoreArgs),
    Merge(SnapshotMergeArgs),
}

/// The flag that describes the object store of an `s3://` URL.
#[derive(Args)]
pub(crate) struct ObjectStoreFlag {
    /// For an s3:// URL, use 'cluster.snapshots.s3' of this configuration instead of the AWS
    /// environment variables
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

/// Verify a snapshot and list its content, without a server
#[derive(Args)]
#[command(
    override_usage = "kes cluster snapshot show [options] <file>",
    after_help = "The snapshot is encrypted, so the command needs its root key. It prints no key \
                  material.\n\n\
                  Examples:\n    $ kes cluster snapshot show kes.snapshot\n    \
                  $ kes cluster snapshot show --key root.key --json kes.snapshot\n    \
                  $ kes cluster snapshot show s3://backups/kes/before-upgrade"
)]
pub(crate) struct SnapshotShowArgs {
    /// Use the root keys, unseal services and object store of this configuration. Without '--key',
    /// the default is /etc/kes/config.yml. If that file doesn't exist, the root key in
    /// ./kes-cluster is used
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Use the root keys in this file instead. Wrapped keys need the services of '--config'
    #[arg(long, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
    /// Print the content as JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// Save a snapshot of a cluster to a file
#[derive(Args)]
#[command(
    override_usage = "kes cluster snapshot save [options] <file>",
    after_help = "The snapshot is encrypted with the root key of the cluster; keep a copy of that \
                  key in another\n\
                  place. The file appears once it is complete. The file '-' is standard output. An \
                  object in a\n\
                  bucket is read back. Without a quorum, a single server saves the data that it \
                  has, and a warning\n\
                  says how old that may be.\n\n\
                  Examples:\n    $ kes cluster snapshot save /backup/kes-$(date +%F-%H%M%S)\n    \
                  $ kes cluster snapshot save --config /etc/kes/config.yml \
                  s3://backups/kes/before-upgrade"
)]
pub(crate) struct SnapshotSaveArgs {
    /// Replace an existing file, which may be the last copy of a key
    #[arg(short, long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) store: ObjectStoreFlag,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Restore a snapshot into an empty cluster
#[derive(Args)]
#[command(
    override_usage = "kes cluster snapshot restore [options] <file> | <folder>",
    after_help = "The nodes must have the root key that the snapshot is encrypted with. The \
                  cluster must have no\n\
                  keys, policies or identities; those left by an interrupted restore are \
                  replaced.\n\
                  The file '-' is standard input. Of a folder, the newest scheduled snapshot is \
                  restored. The command\n\
                  prints how to bring back the admins and essential keys that 'kes backup' has \
                  recorded there.\n\n\
                  Examples:\n    $ kes cluster snapshot restore kes.snapshot\n    \
                  $ kes cluster snapshot restore /mnt/backup"
)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub(crate) store: ObjectStoreFlag,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Add keys from a snapshot that are missing from the cluster
#[derive(Args)]
#[command(
    override_usage = "kes cluster snapshot merge [options] <file>",
    after_help = "Use this for keys that only a former member has: 'kes cluster recover --save' \
                  saves a snapshot of\n\
                  its data. Keys keep their state: what is disabled or removed stays so. A key \
                  that was deleted\n\
                  long ago can reappear; check with '--dry-run' first. The exit code is 3 if \
                  anything is left out,\n\
                  for example because the cluster has a different key under one of the names.\n\n\
                  Examples:\n    $ kes cluster snapshot merge --dry-run node2.backup"
)]
pub(crate) struct SnapshotMergeArgs {
    #[command(flatten)]
    pub(crate) store: ObjectStoreFlag,
    /// Show what would be added, without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}
