//! Definitions of the commands and flags of `kes cluster`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::args::flags::DirectoryFlag;
use crate::args::{ColorFlag, ConnectionFlags, DiagnoseArgs, EnclaveFlag, WaitFlag, WatchFlag};
use crate::deploy::args::DeployStepArgs;
use crate::init::args::{AddArgs, SaveIdArgs};

/// The commands under `kes cluster`.
#[derive(Subcommand)]
pub(crate) enum ClusterCommand {
    Status(StatusArgs),
    #[command(override_usage = "kes cluster diagnose [options]")]
    Diagnose(DiagnoseArgs),
    Bootstrap(BootstrapArgs),
    SaveId(SaveIdArgs),
    Add(AddArgs),
    Join(JoinArgs),
    Promote(PromoteArgs),
    /// Make a voter a learner
    #[command(
        override_usage = "kes cluster demote [options] <name>",
        after_help = "A learner keeps receiving all changes and serves clients, but does not count \
                      towards the quorum.\n\n\
                      Examples:\n    $ kes cluster demote node4"
    )]
    Demote(ServerCommandArgs),
    /// Make another voter the leader
    #[command(
        override_usage = "kes cluster transfer-leadership [options] <name>",
        after_help = "Examples:\n    $ kes cluster transfer-leadership node2"
    )]
    TransferLeadership(ServerCommandArgs),
    /// Replace a member that has lost its disk
    #[command(
        override_usage = "kes cluster replace [options] <name>",
        after_help = "First start the node at its former address, with an empty data directory. It \
                      keeps its site and its\n\
                      voting role. A member that has its data is never removed. Repeat the command \
                      if it was interrupted.\n\n\
                      Examples:\n    $ kes cluster replace node3"
    )]
    Replace(ServerCommandArgs),
    DeployStep(DeployStepArgs),
    Erase(EraseArgs),
    #[command(aliases = ["rm", "delete"])]
    Remove(RemoveArgs),
    Leave(LeaveArgs),
    Reset(ResetArgs),
    Upgrade(UpgradeArgs),
    Unseal(UnsealArgs),
    Recover(RecoverArgs),
    /// Choose the keys that also encrypt on a node without a quorum
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes cluster essential-key <command>",
        after_help = "With 'cluster.without_quorum: decrypt', a node that has no quorum only \
                      decrypts. MinIO also needs a\n\
                      data key from its default key in order to start. 'kes cluster status' lists \
                      the essential keys."
    )]
    EssentialKey {
        #[command(subcommand)]
        command: EssentialKeyCommand,
    },
    /// Move the voters to another site, as planned or after the loss of a site
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes cluster site <command>",
        after_help = "Each command shows its plan first, and can be repeated after an interruption."
    )]
    Site {
        #[command(subcommand)]
        command: super::site::args::SiteCommand,
    },
    /// Save, restore and merge snapshots of a cluster
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes cluster snapshot <command>"
    )]
    Snapshot {
        #[command(subcommand)]
        command: SnapshotCommand,
    },
    /// Migrate all keys into or out of the cluster while it serves requests
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes cluster migrate <command>",
        after_help = "All nodes need the same section 'keystore' and 'cluster.migrate: true' in \
                      their\n\
                      configuration. 'kes cluster status' shows the progress. To copy keys \
                      between\n\
                      keystores without a server, see 'kes migrate'."
    )]
    Migrate {
        #[command(subcommand)]
        command: MigrateCommand,
    },
    /// Create the secret that cluster nodes use to authenticate each other
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes cluster join-secret <command>"
    )]
    JoinSecret {
        #[command(subcommand)]
        command: JoinSecretCommand,
    },
    /// Create and rotate the cluster's root key
    #[command(
        subcommand_required = true,
        arg_required_else_help = true,
        override_usage = "kes cluster root-key <command>"
    )]
    RootKey {
        #[command(subcommand)]
        command: RootKeyCommand,
    },
}

/// The commands under `kes cluster essential-key`.
#[derive(Subcommand)]
pub(crate) enum EssentialKeyCommand {
    /// Make a key essential
    #[command(
        override_usage = "kes cluster essential-key add [options] <key>",
        after_help = "An essential key can be rotated and disabled, but neither the key nor a \
                      version can be removed.\n\n\
                      Examples:\n    $ kes cluster essential-key add minio-default"
    )]
    Add(ServerCommandArgs),
    #[command(aliases = ["delete", "remove"])]
    Rm(EssentialKeyRemoveArgs),
}

/// Make an essential key an ordinary key
#[derive(Args)]
#[command(
    override_usage = "kes cluster essential-key rm [options] <key>",
    after_help = "Every current and former member must confirm that it no longer encrypts with the \
                  key. Until then, the\n\
                  key cannot be removed.\n\n\
                  Examples:\n    $ kes cluster essential-key rm minio-default"
)]
pub(crate) struct EssentialKeyRemoveArgs {
    /// Confirm that the members that do not respond have stopped for good
    #[arg(long)]
    pub(crate) skip_member_check: bool,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// The commands under `kes cluster join-secret`.
#[derive(Subcommand)]
pub(crate) enum JoinSecretCommand {
    New(JoinSecretNewArgs),
}

/// The commands under `kes cluster migrate`.
#[derive(Subcommand)]
pub(crate) enum MigrateCommand {
    /// Start migrating all keys from the external keystore into the cluster
    #[command(
        override_usage = "kes cluster migrate into-cluster [options]",
        after_help = "Examples:\n    $ kes cluster migrate into-cluster"
    )]
    IntoCluster(ServerCommandArgs),
    /// Start migrating all keys from the cluster to the external keystore
    #[command(
        override_usage = "kes cluster migrate to-keystore [options]",
        after_help = "Examples:\n    $ kes cluster migrate to-keystore"
    )]
    ToKeystore(ServerCommandArgs),
    /// Complete the migration and switch to the new location, which must have all keys
    #[command(
        override_usage = "kes cluster migrate cut-over [options]",
        after_help = "Examples:\n    $ kes cluster migrate cut-over"
    )]
    CutOver(CutOverArgs),
    /// Abort the migration and keep the old location
    #[command(
        override_usage = "kes cluster migrate roll-back [options]",
        after_help = "After 'into-cluster', keys that only the cluster has are first written back \
                      to the keystore.\nIf that is not possible, the command changes nothing.\n\n\
                      Examples:\n    $ kes cluster migrate roll-back"
    )]
    RollBack(RollBackArgs),
}

/// Flags of `kes cluster migrate roll-back`.
#[derive(Args)]
pub(crate) struct RollBackArgs {
    /// Roll back even if keys cannot be written back. They may be lost, and are named
    #[arg(short, long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Flags of `kes cluster migrate cut-over`.
#[derive(Args)]
pub(crate) struct CutOverArgs {
    /// Switch to the cluster even if the old keystore is lost, or to the keystore even if the
    /// cluster cannot keep copies
    #[arg(short, long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// The commands under `kes cluster snapshot`.
#[derive(Subcommand)]
pub(crate) enum SnapshotCommand {
    Save(SnapshotSaveArgs),
    #[command(alias = "list")]
    Ls(super::snapshot_ls::SnapshotListArgs),
    Show(SnapshotShowArgs),
    Restore(RestoreArgs),
    Merge(SnapshotMergeArgs),
}

/// The commands under `kes cluster root-key`.
#[derive(Subcommand)]
pub(crate) enum RootKeyCommand {
    New(RootKeyNewArgs),
    Wrap(RootKeyWrapArgs),
    Split(RootKeySplitArgs),
    Combine(RootKeyCombineArgs),
    Rotate(RootKeyRotateArgs),
}

/// Server flags and positional arguments, shared by the commands that contact a server.
#[derive(Args)]
pub(crate) struct ServerCommandArgs {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[command(flatten)]
    pub(crate) enclave: EnclaveFlag,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
}

/// The flag that describes the object store of an `s3://` URL.
#[derive(Args)]
pub(crate) struct ObjectStoreFlag {
    /// For an s3:// URL, use 'cluster.snapshots.s3' of this configuration instead of the AWS
    /// environment variables
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

/// Erase deleted and expired keys from the members' disks now
#[derive(Args)]
#[command(
    override_usage = "kes cluster erase [options]",
    after_help = "Without this command, the members erase such keys within a day. Removed keys \
                  that can still be\n\
                  restored are kept; 'kes key purge' erases those. The command names the copies \
                  that are left.\n\
                  It fails if a member has not finished within a minute.\n\n\
                  Examples:\n    $ kes cluster erase"
)]
pub(crate) struct EraseArgs {
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Show the health and members of a cluster
#[derive(Args)]
#[command(
    override_usage = "kes cluster status [options]",
    after_help = "The exit code is 0 if the server responds, whatever the health of the cluster. \
                  In scripts, use\n\
                  'health' in the JSON, which is healthy, degraded, disk full, no quorum, not a \
                  member\n\
                  or restoring. With --watch --json, each line is one JSON document.\n\
                  --wait waits until the cluster is healthy; the exit code is 1 if it does not \
                  become so.\n\n\
                  Examples:\n    $ kes cluster status --wait\n    \
                  $ kes cluster status --json | jq -r .health"
)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) watch: WatchFlag,
    #[command(flatten)]
    pub(crate) wait: WaitFlag,
    #[command(flatten)]
    pub(crate) color: ColorFlag,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Found an empty cluster after the data of all nodes was lost
#[derive(Args)]
#[command(
    override_usage = "kes cluster bootstrap [options]",
    after_help = "Nodes that have 'cluster.id' in their configuration and empty data directories \
                  wait for their volumes.\n\
                  This command ends that wait, so that you can restore a snapshot. It is rejected \
                  unless all nodes in\n\
                  'cluster.members' respond and have no data. Nodes without 'cluster.id' do not \
                  need it.\n\n\
                  Examples:\n    $ kes cluster bootstrap"
)]
pub(crate) struct BootstrapArgs {
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Add a running node to the cluster
#[derive(Args)]
#[command(
    override_usage = "kes cluster join [options] <name> <address>",
    after_help = "The new node must be running, with this name, an empty data directory and the \
                  root key of the\n\
                  cluster. ADDRESS is where it listens for other nodes, not for clients. It first \
                  receives a copy\n\
                  of all data, and then becomes a voter. For a member that has moved, specify the \
                  new address.\n\
                  With two voters, nothing can be changed while one of them is unreachable; use \
                  one, three or five.\n\n\
                  Examples:\n    $ kes cluster join node4 node4.example.org:7374"
)]
pub(crate) struct JoinArgs {
    /// Add the member as a non-voting learner; use 'kes cluster promote' to make it a voter
    #[arg(long)]
    pub(crate) learner: bool,
    #[command(flatten)]
    pub(crate) directory: DirectoryFlag,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Promote a learner to a voting member
#[derive(Args)]
#[command(
    override_usage = "kes cluster promote [options] <name>",
    after_help = "Examples:\n    $ kes cluster promote node4"
)]
pub(crate) struct PromoteArgs {
    /// Promote the learner even if it is unreachable or has not caught up
    #[arg(short, long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Remove members, whether they are running or not
#[derive(Args)]
#[command(
    override_usage = "kes cluster remove [options] <name>...",
    after_help = "A removed member cannot rejoin with its existing data; 'kes cluster reset' moves \
                  that aside. If several\n\
                  members have failed, remove them one after the other, and all of them before one \
                  that is running.\n\
                  The command is rejected unless a majority of the remaining voters is reachable: \
                  without one,\n\
                  nothing could be changed until they return, and the removal could not be \
                  undone.\n\n\
                  Examples:\n    $ kes cluster remove node4"
)]
pub(crate) struct RemoveArgs {
    /// Remove the member even if too few of the remaining voters are reachable for a quorum, or a
    /// member rejects the leader
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Accept names that match no member, and take them off the lists of 'kes init'
    #[arg(long)]
    pub(crate) if_exists: bool,
    #[command(flatten)]
    pub(crate) directory: DirectoryFlag,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Remove the contacted server from its cluster
#[derive(Args)]
#[command(
    override_usage = "kes cluster leave [options]",
    after_help = "Examples:\n    $ kes cluster leave --server node4.example.org:7373"
)]
pub(crate) struct LeaveArgs {
    /// Leave even if too few of the remaining voters are reachable for a quorum
    #[arg(short, long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) directory: DirectoryFlag,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Move a removed member's data aside so that the server can rejoin
#[derive(Args)]
#[command(
    override_usage = "kes cluster reset [options] <directory>",
    after_help = "Run this on the host of the stopped server; DIRECTORY is its data directory \
                  ('cluster.path'). Another\n\
                  server of the cluster must confirm that it was removed. The data is kept beside \
                  the directory,\n\
                  with '.removed' in its name. Archive it: it may have the only copy of a key.\n\n\
                  Examples:\n    $ kes cluster reset --server node1.example.org:7373 \
                  /var/lib/kes/data"
)]
pub(crate) struct ResetArgs {
    /// Succeed without changes if the server is still a member or its removal cannot be confirmed
    #[arg(long)]
    pub(crate) if_removed: bool,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Enable the features of a new release in a cluster
#[derive(Args)]
#[command(
    override_usage = "kes cluster upgrade [options]",
    after_help = "Until all nodes have run the new release for a day, they write only what the \
                  previous release can\n\
                  read, so that the upgrade can be rolled back. This command ends that period at \
                  once. Afterwards,\n\
                  older releases refuse to start with this data. 'kes cluster status' shows what \
                  the cluster is\n\
                  waiting for.\n\n\
                  Examples:\n    $ kes cluster upgrade"
)]
pub(crate) struct UpgradeArgs {
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}

/// Recover a cluster after most members have lost their disks
#[derive(Args)]
#[command(
    override_usage = "kes cluster recover [options] --config <file>",
    after_help = "Run this on the host of a stopped node to inspect its data. With '--alone', the \
                  node becomes the\n\
                  only member of its cluster; the others have to join it again, with empty data \
                  directories.\n\n\
                  Examples:\n    $ kes cluster recover --config /etc/kes/config.yml\n    \
                  $ kes cluster recover --config /etc/kes/config.yml --alone"
)]
pub(crate) struct RecoverArgs {
    /// Configuration file of the node
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Data directory of the node; overrides the configuration
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Save a snapshot of the node's data to a new file
    #[arg(long, value_name = "FILE")]
    pub(crate) save: Option<PathBuf>,
    /// Make the node the only member of its cluster
    #[arg(long)]
    pub(crate) alone: bool,
    /// Apply '--alone' even if a majority responds without this node, or a member has newer data
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[arg(hide = true, num_args = 0..)]
    pub(crate) rest: Vec<String>,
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
    /// Use the root keys, unseal services and object store of this configuration;
    /// /etc/kes/config.yml unless '--key' is given, or else the root key in ./kes-cluster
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
                  place. The file appears once it is complete, and replaces only an older snapshot \
                  or an empty\n\
                  file. If the older one is of another cluster, has lost keys or more than twice \
                  as many keys, it\n\
                  stays, the new snapshot is saved as FILE.new, and the command fails. If it \
                  cannot be compared,\n\
                  it is kept as FILE.*.unverified. Without a quorum, a single server saves the \
                  data that it has,\n\
                  and a warning says how old that may be. The file '-' is standard output. An \
                  object in a bucket\n\
                  is read back, and is replaced only with '--force'.\n\n\
                  Examples:\n    $ kes cluster snapshot save /backup/kes-$(date +%F)\n    \
                  $ kes cluster snapshot save --config /etc/kes/config.yml \
                  s3://backups/kes/before-upgrade"
)]
pub(crate) struct SnapshotSaveArgs {
    /// Overwrite an existing file regardless of its contents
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

/// Create a join secret for the nodes of a cluster
#[derive(Args)]
#[command(
    override_usage = "kes cluster join-secret new [options]",
    after_help = "All nodes of a cluster need the same join secret. Anyone who has it can join as \
                  a node, but cannot read\n\
                  keys without the root key.\n\n\
                  Examples:\n    $ kes cluster join-secret new --out /etc/kes/join.secret"
)]
pub(crate) struct JoinSecretNewArgs {
    /// Write the join secret to this file, which must not exist yet
    #[arg(short, long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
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
    #[command(flatten)]
    pub(crate) directory: DirectoryFlag,
    #[command(flatten)]
    pub(crate) call: ServerCommandArgs,
}
